package work

import (
	"context"
	"math/rand/v2"
	"os"
	"time"
)

func init() { registry["visit"] = with(visit) }

// VisitArgs describes a web server's load: whole files are read, some much more often than others.
// The same arguments always give the same sequence.
type VisitArgs struct {
	// Paths lists the files, the most popular first.
	Paths  []string
	Visits int
	// Pause follows each visit.
	Pause time.Duration
}

func visit(ctx context.Context, args VisitArgs, _ func(any)) (any, error) {
	popular := rand.NewZipf(rand.New(rand.NewPCG(1, 2)), 1.1, 4, uint64(len(args.Paths)-1))
	for i := 0; i < args.Visits && ctx.Err() == nil; i++ {
		if _, err := os.ReadFile(args.Paths[popular.Uint64()]); err != nil {
			return nil, err
		}
		time.Sleep(args.Pause)
	}
	return nil, ctx.Err()
}
