"""The most round trips that operations should take: through the leader and a follower, and through both under load."""

import math
from typing import Final

TARGETS: Final = {
    "chat: message to provider's request": (5, 8, math.inf, math.inf),
    "ctx.call": (3.6, 5.8, math.inf, math.inf),
    "key read, taskquorum": (math.inf, math.inf, 1.3, 2.5),
}
