package link

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/network/identity"
)

func TestFirstRoute(t *testing.T) {
	// after returns a route that ends with err after a delay. answers means that TCP connects.
	after := func(delay time.Duration, answers bool, err error) route {
		return func(ctx context.Context, responded func()) (*Conn, error) {
			if answers {
				responded()
			}

			select {
			case <-time.After(delay):
			case <-ctx.Done():
				return nil, ctx.Err()
			}

			if err != nil {
				return nil, err
			}
			return new(Conn), nil
		}
	}

	const ms = time.Millisecond
	errSilent := errors.New("timeout")
	refused := fmt.Errorf("dial: %w", syscall.ECONNREFUSED)
	works := after(10*ms, true, nil)
	silent := after(5*time.Second, false, errSilent)

	for _, tt := range []struct {
		name   string
		routes []route
		detour bool
		err    error
		took   time.Duration
	}{
		{"direct", []route{works, works}, false, nil, 10 * ms},
		{"slow handshake", []route{after(time.Second, true, nil), works}, false, nil, time.Second},
		{"silent", []route{silent, works}, true, nil, detourAfter + 10*ms},
		{"two silent", []route{silent, silent, works}, true, nil, 2*detourAfter + 10*ms},
		{"no route", []route{after(ms, false, syscall.EHOSTUNREACH), works}, true, nil, 11 * ms},
		{"rejected by a firewall", []route{after(ms, false, refused), works}, true, nil, 11 * ms},
		{"node down", []route{after(ms, false, refused), silent}, false, refused, ms + detourAfter},
		{
			"wrong certificate",
			[]route{after(ms, true, identity.ErrCertificate), works},
			false,
			identity.ErrCertificate,
			ms,
		},
		{"all fail", []route{silent, after(ms, false, refused)}, false, errSilent, 5 * time.Second},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				c, err := firstRoute(t.Context(), tt.routes)
				took := time.Since(began)

				if !errors.Is(err, tt.err) || took != tt.took {
					t.Errorf("got %v after %v, want %v after %v", err, took, tt.err, tt.took)
				}
				if err == nil && c.tookDetour != tt.detour {
					t.Errorf("got detour=%v, want %v", c.tookDetour, tt.detour)
				}
			})
		})
	}
}
