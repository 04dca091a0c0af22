"""Replacement of a cluster's credentials while the rest of its record must not change, as during a task."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from shardlift.execution.backend import ClusterBackend
from shardlift.model import Access, Cluster
from shardlift.store.access import replace_access
from shardlift.store.database import Database
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import decrypt_connection_settings, encrypt_connection_settings


async def replace_credentials(
    database: Database, backend: ClusterBackend, encryption: Encryption, cluster: Cluster, requested: Access
) -> bool:
    """Verify and store the credentials and certificates of a request, for a cluster with a known UUID.

    Returns False if there are no new ones, or if the request's URLs lead to a different cluster.
    """
    from shardlift.engine.access import resolve_pinned_certificate  # noqa: PLC0415  (slow to import)
    from shardlift.engine.clients import connect_to_cluster  # noqa: PLC0415

    existing = decrypt_connection_settings(encryption, cluster)
    merged = _merge_credentials(existing, await asyncio.to_thread(resolve_pinned_certificate, requested))
    if merged == existing or existing.cluster_uuid is None or (requested.compose is None) != (existing.compose is None):
        return False
    if requested.compose is None:
        client, _ = await connect_to_cluster(replace(merged, urls=requested.urls))
        async with client:
            if await client.fetch_cluster_uuid() != existing.cluster_uuid:
                return False
    access = encrypt_connection_settings(encryption, cluster, merged)
    async with backend.open_engine(replace(cluster, access=access)) as engine:
        await engine.fetch_members()  # at the stored addresses, and only from nodes with the stored UUID
    await replace_access(database, cluster, access)
    return True


def _merge_credentials(existing: Access, requested: Access) -> Access:
    """Return the known settings with the secrets and the trust that the request specifies."""
    merged = replace(
        existing,
        authorization=requested.authorization or (None if requested.client_pem else existing.authorization),
        client_pem=requested.client_pem or existing.client_pem,
    )
    if requested.ca_pem or requested.fingerprint or requested.unverified:
        merged = replace(
            merged,
            ca_pem=requested.ca_pem,
            fingerprint=requested.fingerprint,
            pinned_pem=requested.pinned_pem,
            unverified=requested.unverified,
        )
    if existing.ssh and requested.ssh and requested.ssh.sudo_password:
        merged = replace(merged, ssh=replace(existing.ssh, sudo_password=requested.ssh.sudo_password))
    return merged
