"""Makes this folder win over the package `tests` that a published client installs."""
