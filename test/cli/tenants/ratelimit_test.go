package tenants

import (
	"fmt"
	"testing"
	"time"

	"holdfast/internal/cli"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/xdr"
	"holdfast/test/nodetest"
)

func TestRateLimitsChargeTheWork(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		const perSecond = 64 << 10
		const opCopy = 60
		const opSetXattr = 73

		site, onA := newTenants(t)
		ctx := site.Context()
		mountV3 := site.Mount("3", "/data")
		mountV4 := site.Mount("4.1", "/data").(*nfsclient.V4)
		site.MustWrite(mountV3, "small", []byte("tiny"))
		site.MustWrite(mountV3, "large", make([]byte, 2*perSecond))
		for i := range 64 {
			site.MustWrite(mountV3, fmt.Sprintf("%0250d", i), nil)
		}
		onA(cli.ExitOK, "export", "set", "v", "/data", "--limit", "bytes=64KiB")

		// The first request or two are covered by the burst, and the last one leaves a debt.
		twelveTake := func(name string, least, most time.Duration, request func() error) {
			t.Helper()
			time.Sleep(3 * time.Second) // virtual time in which the allowance fills up

			began := time.Now()
			for range 12 {
				site.Must(request())
			}
			if took := time.Since(began); took < least || took > most {
				t.Errorf("%s took %v, want %v to %v", name, took, least, most)
			}
		}

		for _, mount := range []nfsclient.Client{mountV3, mountV4} {
			read := func(name string) func() error {
				file, err := mount.Open(ctx, mount.Root(), name, nfsclient.OpenOptions{})
				site.Must(err)
				return func() error {
					_, _, err := file.Read(ctx, make([]byte, perSecond), 0)
					return err
				}
			}

			twelveTake("short reads", 0, time.Second, read("small"))
			twelveTake("full reads", 9*time.Second, 11*time.Second, read("large"))
			twelveTake("listings", time.Second, 6*time.Second, func() error {
				return mount.ReadDir(ctx, mount.Root(), false, func(nfsclient.DirEntry) error { return nil })
			})
		}

		source, _, err := mountV4.Lookup(ctx, mountV4.Root(), "large")
		site.Must(err)
		target, _, err := mountV4.Lookup(ctx, mountV4.Root(), "small")
		site.Must(err)
		copyFrom := func(offset uint64) func() error {
			return func() error {
				return mountV4.Do(ctx, source, target, opCopy, func(e *xdr.Encoder) {
					e.Fixed(make([]byte, 32)) // two anonymous stateids
					e.Uint64(offset)
					e.Uint64(0)
					e.Uint64(perSecond)
					e.Bool(true) // consecutive
					e.Bool(true) // synchronous
					e.Uint32(0)  // no other servers
				})
			}
		}

		twelveTake("unaligned copies", 9*time.Second, 11*time.Second, copyFrom(1))
		twelveTake("copies that share blocks", 0, 2*time.Second, copyFrom(0))

		twelveTake("extended attributes", 4*time.Second, 5*time.Second, func() error {
			return mountV4.Do(ctx, target, target, opSetXattr, func(e *xdr.Encoder) {
				e.Uint32(0) // create or replace
				e.String("name")
				e.Opaque(make([]byte, perSecond/2))
			})
		})
	})
}
