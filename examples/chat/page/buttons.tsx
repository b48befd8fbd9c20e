// Buttons that ignore the second click of a double click. It would otherwise hit the Stop button that has just replaced Send.

import type { ComponentProps, ReactNode } from "react";
import { Icon, type IconName } from "./icon.tsx";

type Props = ComponentProps<"button"> & { onPress: () => void };

export function Button({ onPress, ...props }: Props): ReactNode {
  return <button type="button" onClick={(click) => click.detail < 2 && onPress()} {...props} />;
}

export function IconButton({ icon, label, className = "", ...props }: Props & { icon: IconName; label: string }): ReactNode {
  return (
    <Button className={`icon ${className}`} aria-label={label} title={label} {...props}>
      <Icon name={icon} />
    </Button>
  );
}
