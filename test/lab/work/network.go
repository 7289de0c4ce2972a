package work

import (
	"context"

	"golang.org/x/sys/unix"
)

func init() {
	registry["rename"] = with(func(_ context.Context, name string, _ func(any)) (struct{}, error) {
		return struct{}{}, unix.Sethostname([]byte(name))
	})
}
