from django.apps import AppConfig
from django.db.models.signals import pre_migrate

from quorumq.django.outbox import create_tables


class QuorumQConfig(AppConfig):
    name = "quorumq.django"
    label = "quorumq"

    def ready(self) -> None:
        pre_migrate.connect(create_tables)
