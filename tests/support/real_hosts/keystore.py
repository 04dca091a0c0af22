"""A script that protects the fake engine's keystore with a password."""

# This follows Elastic's manual. The byte after the keystore's header marks it as password-protected.
SET_KEYSTORE_PASSWORD = """
printf '\\001' | sudo dd of=/etc/opensearch/opensearch.keystore bs=1 seek=28 conv=notrunc status=none
echo secret | sudo tee /etc/opensearch.secret
sudo systemctl set-environment OPENSEARCH_KEYSTORE_PASSPHRASE_FILE=/etc/opensearch.secret
"""
