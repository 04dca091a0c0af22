#!/bin/sh
# Shardlift's host agent: everything that Shardlift may do as root on the host of an engine. `shardlift host sudoers`
# shows how to install it. `shardlift cluster inspect` lists missing programs. Answers are lines of name and values,
# separated by tabs. An error is one sentence on stderr after `shardlift-host:`, and what to do after `remedy:`. You can
# repeat every verb. Exit codes: 0 done, 1 failed, 2 wrong arguments, 3 no such file.
#
#     version                               digest and protocol version of this program
#     find PID                              unit, package and folders of a running engine; PID as the engine reports it
#     inspect UNIT                          what an upgrade would meet; refreshes the package index
#     startable UNIT                        what the next start would meet; asks no package source
#     variable UNIT NAME                    the value of a variable that the settings file or the unit's command refers to
#     process UNIT                          whether the engine runs
#     installed UNIT                        package and version, and the engine version that the next start would run
#     changed-files UNIT                    what differs from the release, also outside the engine's home; for an archive,
#                                           standard input lists the original files
#     missing-files UNIT                    which of the files on standard input the engine cannot read
#     places UNIT                           the file systems of the directories on standard input, and of the data paths
#     plugins UNIT                          plugins, and whether the package contains them
#     stage PACKAGE VERSION                 download and verify a package, from the host's own source
#     stage-trust-store UNIT                if the JDK's trust store was changed, stage the original, or name the package that has it
#     stage-default UNIT NAME               the same for an edited configuration file, so that `packaged` can print the original
#     stage-units UNIT                      replace the staged, installed package with the originals of its edited units
#     staged PACKAGE VERSION                what is here of a release: deb, rpm or tar, and names of plugins
#     staged-jar PACKAGE VERSION            the first 4 KiB of a staged release's engine JAR, which contain its build date
#     receive PACKAGE VERSION FILE PART     store standard input as this part (16 MiB) of such a file; parts count from 0
#     received PACKAGE VERSION FILE SHA256  verify the file; from now on it is staged
#     packaged UNIT PACKAGE VERSION NAME    a configuration file as a staged or installed release brings it
#     rehearse UNIT PACKAGE VERSION yes|no  start a copy of the node, in a sandbox without network, and say whether it starts;
#                                           yes: with a copy of its metadata, no: with empty data folders;
#                                           standard input is a tar archive of configuration files for the copy.
#                                           Its file .shardlift-overrides has settings for the copy, as NAME=VALUE,
#                                           and .shardlift-host-names has the names that the copy must be able to resolve.
#                                           A start counts for a day, while nothing changes: /run has a digest for that
#     sandbox-room UNIT                     memory, disk and repositories that the sandbox of a comparison would have
#     sandbox-start KEY UNIT PACKAGE VERSION MIB SECONDS yes|no FREE
#                                           start a new single node without network and security, with this heap, and
#                                           say whether it starts; yes: on the data of its last start. Standard input is
#                                           as for `rehearse`. After SECONDS without `ask`, or with less than FREE MiB of
#                                           disk, the host deletes all of it
#     ask KEY SECONDS                       send it the HTTP requests on standard input, and print 4 MiB of answers; NUL ends each
#     sandbox-end                           delete it
#     stop UNIT, kill UNIT, start UNIT      wait 2 s at most; ask `process`. After a stop, only `start` starts the engine
#     dependents UNIT                       the running units that a stop would also stop
#     start-dependents UNIT                 start the units on standard input if the engine runs, and name those that fail
#     note KEY UNIT SHA256                  standard input becomes a comment in the drop-in that keeps the engine stopped
#     backup KEY UNIT                       save the configuration folder; `install` and `write` require this
#     preflight KEY UNIT PACKAGE VERSION    fail if `install` could not begin: package lock, disk space, directories
#     install KEY UNIT PACKAGE VERSION      begin to install a staged package; ask `installing KEY`, which waits 3 s for the end.
#                                           With the version of the backup, it restores programs, plugins and configuration
#                                           After a power cut or a full disk, it repairs the installation
#     finish KEY UNIT                       the configuration is complete: from now on, anything may start the engine
#     read UNIT NAME, saved KEY UNIT NAME   a configuration file as it is, and from the backup
#     write KEY UNIT NAME SHA256            replace a configuration file by standard input, which has this digest
#     revert KEY UNIT                       whether the old version was restored before, or the new one has opened the data
#     revertible KEY UNIT                   fail unless the backup exists and the node can be emptied
#     neighbours UNIT                       the other engines that run on this host
#     reboot KEY UNIT                       reboot the host once, while the engine is stopped; it stays down until `start`
#     rebooted KEY UNIT                     whether that has happened
#     footprint UNIT                        what the node needs of a host: folders, mounts and certificates
#     survey PEER FOLDER                    what a spare host has: its address towards PEER, engines and disk, and what it
#                                           has at the paths on standard input
#     pack KEY UNIT                         put what makes the node, besides engine and data, into pieces, and name them
#     packed KEY UNIT SHA256 PART           print this part (2 MiB) of such a piece
#     settle KEY UNIT PACKAGE VERSION       install the staged package on a spare host, with the received pieces that
#                                           standard input names; the engine stays down until `start`
#     enabled KEY UNIT yes|no               whether the node lives on this host from now on, also after a reboot
#     data-paths KEY UNIT                   prove and store the node's data paths, and fail if they cannot be emptied.
#                                           Standard input has the node id, which is the proof if the node is down
#     empty KEY UNIT, discard KEY UNIT      put the data of the stopped node aside, and delete them later
#     keepable UNIT                         fail if the node's data cannot be kept; name its package if no source has it
#     keep KEY UNIT release|data            keep engine and configuration, or the data of the stopped node, until `free`
#     verify KEY UNIT                       fail unless all that is kept is whole and unchanged; print its version
#     rehearse-rollback KEY UNIT            like `rehearse`, with the release and the files that `return` would restore
#     untouched KEY UNIT                    whether no engine has opened a shard copy since its data were kept
#     return KEY UNIT SHA256                give the stopped node all that is kept, once for each such name of an attempt
#     free KEY UNIT                         delete all that is kept, and the newer data that `return` has put aside
#     running VERSION VERB ...              the node runs this version, but another one is installed. VERB is backup, keepable or
#                                           keep, which then save VERSION; or `restorable UNIT`, which fails if a part of it is lost
#     log UNIT LINES                        last lines of the engine's log and of the journal
#     last-start UNIT                       what systemd, the kernel, the JVM and the engine have recorded about the last start
#     deprecation-log UNIT                  the end of the deprecation log that the running engine has open
#     engine-units                          the units that run an engine, including stopped ones
#     diagnose UNIT                         the unit's state, installation and settings, and the metadata in its data paths
#     index-states UNIT SKIP                the metadata of its indices, after the first SKIP
#     tidy KEY                              remove all that the verbs above have left on the host, but nothing that is kept

PROTOCOL=11 # see compatibility.py
running_version= # see running.sh
# Not /var/lib/shardlift: a Shardlift server that runs as root on this host has its database there.
STATE=/var/lib/shardlift-host PACKAGES=/var/lib/shardlift-host/packages
UPLOADED=/run/shardlift-host # where Shardlift puts this program if nobody has installed it
# Where dnf, yum and dnf5 keep the versions that people have locked.
VERSION_LOCKS='/etc/dnf/plugins/versionlock.list /etc/yum/pluginconf.d/versionlock.list /etc/dnf/versionlock.toml'
SOURCES=/etc/yum.repos.d # of dnf
UNITS=/etc/systemd/system
ANALYZER=opensearch-performance-analyzer.service
LOCK_SECONDS=120     # how long we wait for another package manager
