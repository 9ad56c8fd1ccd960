"""Earlier releases, their data and their programs, and the oldest supported libraries."""
