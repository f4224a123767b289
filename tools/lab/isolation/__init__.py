"""The parts of tools/lab/isolate. They prevent accidents, and are no defence against a hostile command."""
