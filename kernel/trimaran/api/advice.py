"""Advice that accompanies an error whose text must not change, because etcd's clients match it exactly."""

from __future__ import annotations


class AdvisedText(str):
    """A status message with advice. It is equal to the plain message, so only code that knows it passes the advice on."""

    advice = ""


#: The gRPC trailer that carries the advice, encoded like `grpc-message`.
ADVICE_FIELD = b"trimaran-advice"


def with_advice(text: str, advice: str) -> str:
    if not advice:
        return text
    advised = AdvisedText(text)
    advised.advice = advice
    return advised
