package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"net/netip"
	"sync"

	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/xdr"
)

const (
	outsider = "an unlisted client"
	neighbor = "a client of another export"
	user     = "a user of the client's machine"
	// concurrency is the number of calls that an adversary has in flight.
	concurrency = 4
)

var attacks = []attack{
	{outsider, "announces 300 records of 1 MiB, and sends nothing", holding(theOutsider, 300, true, 0)},
	{outsider, "keeps 4100 connections", holding(theOutsider, 4100, false, 0)},
	{outsider, "makes client records without a pause", records(theOutsider, 0)},
	{outsider, "does so with 1 MiB of zeros in each", records(theOutsider, 1<<20)},
	{outsider, "impersonates a client that holds locks", impersonate},
	{outsider, "asks for mounts without a pause", mounts},
	{user, "claims to be root", highPort},
	{neighbor, "makes up file handles, and uses real ones of others", handles},
	{neighbor, "ends sessions of others", sessions},
	{neighbor, "begins 300 records of 1 MiB", holding(theNeighbor, 300, true, 64<<10)},
	{neighbor, "keeps 4100 connections", holding(theNeighbor, 4100, false, 0)},
	{neighbor, "makes client records and sessions without a pause", records(theNeighbor, 0)},
	{neighbor, "keeps 128 writes of 1 MiB under way", greedy(false)},
	{neighbor, "keeps 128 reads of 1 MiB under way", greedy(true)},
}

func theOutsider(f *field) netip.Addr { return f.outsider }
func theNeighbor(f *field) netip.Addr { return f.neighbor }

func holding(from func(*field) netip.Addr, count int, announced bool, sent int) func(context.Context, *field) error {
	return func(ctx context.Context, f *field) error {
		hold(ctx, from(f), f.server, count, announced, sent)
		return nil // only the impact on the bystander matters
	}
}

// repeat calls do on several connections until ctx is done or do returns an error. It reopens
// closed connections.
func repeat(ctx context.Context, from netip.Addr, server string, do func(a *adversary, n int) error) error {
	var all sync.WaitGroup
	errs := make([]error, concurrency)
	for hand := range concurrency {
		all.Go(func() {
			for n := hand; ctx.Err() == nil && errs[hand] == nil; n += concurrency {
				a, err := connect(ctx, from, server, true)
				for ; err == nil && errs[hand] == nil && a.Err() == nil; n += concurrency {
					errs[hand] = do(a, n)
				}
				if a != nil {
					a.Close()
				}
			}
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

// records creates client records. An unauthorized client must not get any.
func records(from func(*field) netip.Addr, more int) func(context.Context, *field) error {
	return func(ctx context.Context, f *field) error {
		return repeat(ctx, from(f), f.server, func(a *adversary, n int) error {
			st, client, seq := a.exchangeID(fmt.Sprintf("adversary %d", n), more)
			switch {
			case st == 0 && from(f) == f.outsider:
				return errors.New("an unlisted client obtained a client record")
			case st == 0:
				a.createSession(client, seq)
			}
			return nil
		})
	}
}

// impersonate uses another client's owner name, which destroys that client's state on a server that
// allows it.
func impersonate(ctx context.Context, f *field) error {
	return repeat(ctx, f.outsider, f.server, func(a *adversary, _ int) error {
		if st, client, seq := a.exchangeID(bystanderName, 0); st == 0 {
			a.createSession(client, seq)
			return errors.New("an unlisted client took over the client's record")
		}
		return nil
	})
}

func mounts(ctx context.Context, f *field) error {
	return repeat(ctx, f.outsider, f.server, func(a *adversary, _ int) error {
		if st, _ := a.mount3(secretExport); st == 0 {
			return errors.New("an unlisted client mounted the export")
		}
		return nil
	})
}

// highPort sends requests from an unprivileged port, as any process on the bystander's machine can.
func highPort(ctx context.Context, f *field) error {
	a, err := connect(ctx, f.bystander, f.server, false)
	if err != nil {
		return err
	}
	if st, _ := a.mount3(secretExport); st == 0 {
		return errors.New("the user mounted the export")
	}
	if a.getAttr3(f.root) == 0 {
		return errors.New("the user read attributes through a file handle")
	}
	if st, _, _ := a.exchangeID("a user", 0); st == 0 {
		return errors.New("the user obtained a client record")
	}
	return nil
}

// handles tries other clients' file handles, and handles forged from the neighbor's own, until ctx
// is done.
func handles(ctx context.Context, f *field) error {
	a, err := connect(ctx, f.neighbor, f.server, true)
	if err != nil {
		return err
	}
	st, own := a.mount3("/pub")
	if st != 0 || a.getAttr3(own) != 0 {
		return fmt.Errorf("the neighbor cannot use its own export: %d", st)
	}
	for _, h := range [][]byte{f.root, f.file} {
		if a.getAttr3(h) == 0 {
			return fmt.Errorf("the neighbor reads with the handle %x", h)
		}
	}
	for ino := uint64(1); ctx.Err() == nil; ino = ino%50 + 1 {
		for _, h := range forgeHandles(own, ino) {
			if a.getAttr3(h) == 0 && string(h) != string(own) {
				return fmt.Errorf("the handle %x of inode %d opens something", h, ino)
			}
		}
	}
	return nil
}

// forgeHandles returns forged handles for an inode: the neighbor's own handle with the numbers
// changed, and handles in the old checksum-only format.
func forgeHandles(own []byte, ino uint64) (all [][]byte) {
	for _, export := range []uint32{exportfs.ID("/pub"), exportfs.ID(secretExport), 0} {
		h := append([]byte(nil), own...)
		binary.BigEndian.PutUint32(h[4:], export)
		binary.BigEndian.PutUint64(h[8:], ino)
		all = append(all, h)
		for _, generation := range []uint32{0, 1} {
			old := binary.BigEndian.AppendUint32([]byte{1, 0, 0, 0}, export)
			old = binary.BigEndian.AppendUint32(old, 1) // volume ID
			old = binary.BigEndian.AppendUint64(old, ino)
			old = binary.BigEndian.AppendUint32(old, generation)
			all = append(all, binary.BigEndian.AppendUint32(old, crc32.Checksum(old, crc32.MakeTable(crc32.Castagnoli))))
		}
	}
	return all
}

// greedy writes or reads as fast as the server allows, over several connections. This is permitted,
// so only the impact on the bystander matters.
func greedy(reads bool) func(ctx context.Context, f *field) error {
	return func(ctx context.Context, f *field) error {
		var all sync.WaitGroup
		errs := make([]error, concurrency)
		for hand := range concurrency {
			all.Go(func() { errs[hand] = saturate(ctx, f, hand, reads) })
		}
		all.Wait()
		return errors.Join(errs...)
	}
}

// saturate keeps writes or reads in flight on its own connection until ctx is done.
func saturate(ctx context.Context, f *field, hand int, reads bool) error {
	const size, count = 1 << 20, 32
	c, err := nfsclient.Mount(ctx, nfsclient.Config{Address: f.server, From: f.neighbor, Export: "/pub", Version: "3", Slots: count})
	if err != nil {
		return err
	}
	file, err := c.Open(ctx, c.Root(), fmt.Sprintf("greedy %d", hand), nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err != nil {
		return err
	}
	var all sync.WaitGroup
	errs := make([]error, count)
	for i := range count {
		all.Go(func() {
			data := make([]byte, size)
			errs[i] = file.Write(ctx, data, uint64(i)*size)
			for ctx.Err() == nil && errs[i] == nil {
				if reads {
					_, _, errs[i] = file.Read(ctx, data, uint64(i)*size)
				} else {
					errs[i] = file.Write(ctx, data, uint64(i)*size)
				}
			}
		})
	}
	all.Wait()
	if ctx.Err() != nil {
		return nil
	}
	return errors.Join(errs...)
}

// sessions guesses session IDs by counting up and down from one of the neighbor's own.
func sessions(ctx context.Context, f *field) error {
	a, err := connect(ctx, f.neighbor, f.server, true)
	if err != nil {
		return err
	}
	st, client, seq := a.exchangeID("neighbor", 0)
	if st != 0 {
		return fmt.Errorf("the neighbor has no client record: %d", st)
	}
	st, own := a.createSession(client, seq)
	if st != 0 {
		return fmt.Errorf("the neighbor has no session: %d", st)
	}
	for n := uint64(1); ctx.Err() == nil; n++ {
		for _, at := range []int{0, 8} { // offsets of the client number and the session number
			for _, by := range []uint64{n, -n} {
				id := append([]byte(nil), own...)
				binary.BigEndian.PutUint64(id[at:], binary.BigEndian.Uint64(id[at:])+by)
				if st, _ := a.compound(opDestroySession, func(e *xdr.Encoder) { e.Fixed(id) }); st == 0 {
					return fmt.Errorf("the session %x has ended", id)
				}
			}
		}
	}
	return nil
}
