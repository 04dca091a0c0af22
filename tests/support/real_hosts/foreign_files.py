"""Files in and next to a node's directories that belong to neither the engine nor Shardlift."""

from tests.support.real_hosts.books import BooksCluster

DATA = "/var/lib/opensearch"
_ROOTS = f"{DATA}/backups {DATA}/.profile '{DATA}/heap dump.hprof' {DATA}-other /etc/opensearch/analysis"
ADD_FOREIGN_FILES = f"""
for file in {DATA}/backups/nfs/index-0 {DATA}/backups/indices/0/snap.dat {DATA}/.profile '{DATA}/heap dump.hprof' \
    {DATA}-other/nodes/0/_state/node-0.st /etc/opensearch/analysis/synonyms.txt; do
    echo "$file" | sudo install -D -m 600 /dev/stdin "$file"
done
sudo chown -R opensearch: {_ROOTS}
sudo chmod -R u=rwX,g=rX,o= /etc/opensearch/analysis  # the package's script sets these modes
"""
MOUNT_REPOSITORY = f"""
sudo cp -a {DATA}/backups/nfs /srv/repository
sudo mount --bind /srv/repository {DATA}/backups/nfs
"""
_LIST = f"sudo find {_ROOTS} -printf '%p %y %u %g %m\\n' -type f -exec sha256sum {{}} + 2>&1 | sort"


def list_foreign_files(books: BooksCluster, host: str) -> list[str]:
    """Return the names, owners, modes and digests of the unrelated files. A missing file appears as an error line."""
    return books.rack.run(host, _LIST).splitlines()
