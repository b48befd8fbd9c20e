// Offers to kill the agent during a reply, so that a visitor can see the reply resume.

import { type ReactNode, useState } from "react";
import { Button } from "./buttons.tsx";
import { post } from "./http.ts";
import { Icon } from "./icon.tsx";

export function KillBar({ isReplying, onError }: { isReplying: boolean; onError: (error: Error) => void }): ReactNode {
  // Allow one kill for each reply, because a task that keeps losing its agent is parked.
  const [isKilled, setKilled] = useState(false);

  function kill(): void {
    post("/api/kill-agent", {}).then(() => setKilled(true), onError);
  }

  return (
    <div className="kill-bar">
      <span role="status">
        {isKilled
          ? "Killed. A new agent takes over within a few seconds."
          : "This is a demo. Try a crash in the middle of a reply."}
      </span>
      <Button disabled={!isReplying || isKilled} onPress={kill}>
        <Icon name="bolt" /> Kill the agent
      </Button>
    </div>
  );
}
