"""Operating engine installations on their hosts."""
