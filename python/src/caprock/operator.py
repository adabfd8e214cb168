"""The operator's calls, which any master accepts."""

import json

from .delivery import Call, Clock, authorization, deliver, new_key
from .errors import BadAnswer
from .masters import Masters
from .routing import AnyMaster
from .steps import Message, Steps
from .subscription import Subscription

PATH = "/api/v1"


class OperatorSession:
    def __init__(
        self,
        masters: Masters,
        credentials: tuple[str, str] | None,
        patience_seconds: float,
        clock: Clock,
    ) -> None:
        self._masters = masters
        self._route = AnyMaster(masters, clock)
        self._authorization = authorization(credentials)
        self._patience_seconds = patience_seconds
        self._clock = clock

    def send(self, message: Message) -> Steps[Message]:
        call = self._call(message)
        answer = yield from deliver(self._route, call, self._clock, self._patience_seconds)
        if not answer.body:
            return {}
        try:
            response = json.loads(answer.body)
        except ValueError as error:
            raise BadAnswer(f"the response is not JSON: {answer.body[:100]!r}") from error
        if not isinstance(response, dict):
            raise BadAnswer(f"the response is not a JSON object: {answer.body[:100]!r}")
        return response

    def subscription(self) -> Subscription:
        return Subscription(
            self._masters,
            lambda: self._call({"type": "SUBSCRIBE"}),
            lambda event: None,
            self._clock,
            self._patience_seconds,
        )

    def _call(self, message: Message) -> Call:
        headers = {"Caprock-Idempotency-Key": new_key(), **self._authorization}
        is_read = str(message.get("type")).startswith(("GET_", "LIST_", "READ_", "SUBSCRIBE"))
        return Call(PATH, message, headers=headers, is_read=is_read)
