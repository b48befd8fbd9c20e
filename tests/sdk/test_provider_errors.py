"""The errors of model clients are sorted into rate limits, passing failures and final ones."""

import pytest
from botocore.exceptions import ClientError

from taskquorum.agent.step_errors import provider_errors


def error_of(module, text="", **attributes):
    return type("APIError", (Exception,), {"__module__": module, **attributes})(text)


def bedrock(code, status):
    return ClientError({"Error": {"Code": code}, "ResponseMetadata": {"HTTPStatusCode": status}}, "Converse")


@pytest.mark.parametrize(
    ("error", "pause_ms", "is_final"),
    [
        (error_of("google.genai.errors", "{'retryDelay': '7s'}", code=429), 7_000, False),
        (error_of("google.genai.errors", code=503, status="UNAVAILABLE"), 1_000, False),
        (error_of("google.genai.errors", code=400), None, True),
        (error_of("litellm.exceptions", status_code=401), None, True),
        (error_of("litellm.exceptions", status_code=429, litellm_response_headers={"Retry-After": "86400"}), 120_000, False),
        (error_of("anthropic", "enforced_spend_limit_reached", status_code=429), None, True),
        (bedrock("ThrottlingException", 400), 1_000, False),
        (bedrock("UnrecognizedClientException", 403), None, True),
    ],
)
def test_an_error_is_classified(error, pause_ms, is_final):
    assert (provider_errors.rate_limited_ms(error, 0), provider_errors.is_final(error)) == (pause_ms, is_final)
