"""The quick tier: it needs no root, no system package and no released program."""
