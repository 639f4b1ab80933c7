"""etcray's tests. README.md says what each folder tests, and has the commands of the long campaigns."""
