-- When a cursor last moved, to tell whether it or a facade's key is the later commit. An older broker leaves it as it is.
ALTER TABLE cursor ADD COLUMN moved_us INTEGER;
