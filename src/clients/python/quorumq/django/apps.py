from django.apps import AppConfig


class QuorumQConfig(AppConfig):
    name = "quorumq.django"
    label = "quorumq"
