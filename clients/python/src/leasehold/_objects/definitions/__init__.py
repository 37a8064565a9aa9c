"""What a service defines: kinds, with their methods and tasks."""
