#!/bin/sh
# Stops, installs or starts one node for Shardlift, if the nodes are services of Docker Compose on this machine:
#   shardlift upgrade prod --to opensearch:3.4 --host-command /srv/search/compose.sh
#
# Each service has the name of its node. Its image takes the version from `.env` beside compose.yaml, so that nodes can
# differ: for the node data-1, `image: opensearchproject/opensearch:${VERSION_DATA_1}`.
set -eu
cd "$(dirname "$0")"
name="VERSION_$(printf %s "$SHARDLIFT_NODE" | tr 'a-z.-' 'A-Z__')"

case "$SHARDLIFT_ACTION" in
    stop) # only once the new image is here
        grep -q "^$name=" .env || { echo "$PWD/.env has no line $name=VERSION" >&2; exit 1; }
        test -e ".env.before-$SHARDLIFT_VERSION" || cp -p .env ".env.before-$SHARDLIFT_VERSION"
        sed -i "s/^$name=.*/$name=$SHARDLIFT_VERSION/" .env
        docker compose pull "$SHARDLIFT_NODE"
        docker compose stop "$SHARDLIFT_NODE"
        ;;
    install) ;; # the next start takes the new image
    start) docker compose up --detach --no-deps "$SHARDLIFT_NODE" ;;
    *) echo "this script cannot $SHARDLIFT_ACTION" >&2 && exit 1 ;;
esac
