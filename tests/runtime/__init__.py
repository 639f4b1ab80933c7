"""Ray and the machine: private names, logs and housekeeping."""
