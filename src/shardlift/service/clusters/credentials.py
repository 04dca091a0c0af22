"""Replacement of a cluster's credentials while the rest of its record must not change, as during a task."""

import asyncio
from dataclasses import replace

from shardlift.execution.backend import ClusterBackend
from shardlift.model import Access, Cluster
from shardlift.store.access import replace_access
from shardlift.store.database import Database
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import decrypt_connection_settings, encrypt_connection_settings
lazy from shardlift.engine.access import resolve_pinned_certificate
lazy from shardlift.engine.clients import connect_to_cluster


async def replace_credentials(
    database: Database, backend: ClusterBackend, encryption: Encryption, cluster: Cluster, requested: Access
) -> bool:
    """Verify and store the credentials and certificates of a request, for a cluster with a known UUID.

    Returns False if there are no new ones, or if the request's URLs lead to a different cluster. Stored secrets go only
    to the stored addresses. Any other URL gets only the credentials that the request itself names.
    """
    existing = decrypt_connection_settings(encryption, cluster)
    requested = await asyncio.to_thread(resolve_pinned_certificate, requested)
    merged = _merge_credentials(existing, requested)
    if merged == existing or existing.cluster_uuid is None or (requested.compose is None) != (existing.compose is None):
        return False
    if requested.compose is None:
        are_stored = {*requested.urls} <= {*existing.urls}
        candidate = replace(merged, urls=requested.urls) if are_stored else requested
        if await _fetch_cluster_uuid(candidate) != existing.cluster_uuid:
            return False
    access = encrypt_connection_settings(encryption, cluster, merged)
    async with backend.open_engine(replace(cluster, access=access)) as engine:
        await engine.fetch_members()  # at the stored addresses, and only from nodes with the stored UUID
    await replace_access(database, cluster, access)
    return True


async def _fetch_cluster_uuid(access: Access) -> str | None:
    client, _ = await connect_to_cluster(access)
    async with client:
        return await client.fetch_cluster_uuid()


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
