"""Commands that query and maintain the history."""
