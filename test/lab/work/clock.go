package work

import (
	"context"
	"fmt"

	"golang.org/x/sys/unix"
)

func init() { registry["clock"] = with(setClock) }

// ClockArgs is the time to which the guest's wall clock is set.
type ClockArgs struct {
	Unix int64 // seconds since 1970
}

func setClock(_ context.Context, args ClockArgs, _ func(any)) (any, error) {
	if err := unix.ClockSettime(unix.CLOCK_REALTIME, &unix.Timespec{Sec: args.Unix}); err != nil {
		return nil, fmt.Errorf("set the clock to %d: %w", args.Unix, err)
	}
	return nil, nil
}
