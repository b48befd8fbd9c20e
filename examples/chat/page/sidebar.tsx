// Lists the customer's conversations, and shows the rest of their monthly budget.

import type { ReactNode } from "react";
import type { Account } from "../protocol.ts";
import { Icon } from "./icon.tsx";
import { formatMoney } from "./money.ts";

interface Props {
  account?: Account;
  conversations: Account["conversations"];
  currentId: string;
}

export function Sidebar({ account, conversations, currentId }: Props): ReactNode {
  return (
    <aside>
      <div className="brand">
        <span className="logo">
          <Icon name="parcel" />
        </span>
        Acme Support
      </div>
      <a className="new" href="/">
        <Icon name="plus" /> New conversation
      </a>
      <nav aria-label="Conversations">
        {conversations.map(({ id, title }) => (
          <a key={id} href={`?chat=${encodeURIComponent(id)}`} aria-current={id === currentId}>
            {title}
          </a>
        ))}
      </nav>
      {account && (
        <label className="allowance">
          <span>Left this month</span>
          <span>
            <strong>{formatMoney(account.left)}</strong> of {formatMoney(account.limit)}
          </span>
          <progress value={account.left.millionths} max={account.limit.millionths} />
        </label>
      )}
    </aside>
  );
}
