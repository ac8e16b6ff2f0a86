"""A backend for django.tasks, and the management command `quorumq_worker`."""
