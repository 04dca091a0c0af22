"""A script that protects the fake engine's keystore with a password."""

from __future__ import annotations

# As Elastic's manual says. The byte after the header of the keystore says that it has a password.
SET_KEYSTORE_PASSWORD = """
printf '\\001' | sudo dd of=/etc/opensearch/opensearch.keystore bs=1 seek=28 conv=notrunc status=none
echo secret | sudo tee /etc/opensearch.secret
sudo systemctl set-environment OPENSEARCH_KEYSTORE_PASSPHRASE_FILE=/etc/opensearch.secret
"""
