package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"net/netip"
	"sync"

	"holdfast/internal/volume"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/xdr"
)

const (
	stranger  = "a stranger"
	neighbour = "a client of another export"
	user      = "a user of the client's machine"
	// hands is how many calls an adversary has under way.
	hands = 4
)

var attacks = []attack{
	{stranger, "announces 300 records of 1 MiB, and sends nothing", holding(theStranger, 300, true, 0)},
	{stranger, "keeps 4100 connections", holding(theStranger, 4100, false, 0)},
	{stranger, "makes client records without a pause", records(theStranger, 0)},
	{stranger, "does so with 1 MiB of zeros in each", records(theStranger, 1<<20)},
	{stranger, "calls himself by the name of a client that has locks", nameOfAnother},
	{stranger, "asks for mounts without a pause", mounts},
	{user, "says that he is root", highPort},
	{neighbour, "makes up file handles, and uses real ones of others", handles},
	{neighbour, "ends sessions of others", sessions},
	{neighbour, "begins 300 records of 1 MiB", holding(theNeighbour, 300, true, 64<<10)},
	{neighbour, "keeps 4100 connections", holding(theNeighbour, 4100, false, 0)},
	{neighbour, "makes client records and sessions without a pause", records(theNeighbour, 0)},
	{neighbour, "keeps 128 writes of 1 MiB under way", greedy(false)},
	{neighbour, "keeps 128 reads of 1 MiB under way", greedy(true)},
}

func theStranger(f *field) netip.Addr  { return f.stranger }
func theNeighbour(f *field) netip.Addr { return f.neighbour }

func holding(from func(*field) netip.Addr, count int, announced bool, sent int) func(context.Context, *field) error {
	return func(ctx context.Context, f *field) error {
		hold(ctx, from(f), f.server, count, announced, sent)
		return nil // what matters is what the bystander feels
	}
}

// repeat calls do on several connections until ctx ends or it returns an error. A connection that
// has ended is made anew.
func repeat(ctx context.Context, from netip.Addr, server string, do func(a *adversary, n int) error) error {
	var all sync.WaitGroup
	errs := make([]error, hands)
	for hand := range hands {
		all.Go(func() {
			for n := hand; ctx.Err() == nil && errs[hand] == nil; n += hands {
				a, err := connect(ctx, from, server, true)
				for ; err == nil && errs[hand] == nil && a.Err() == nil; n += hands {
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

// records makes client records. A stranger must not get any.
func records(from func(*field) netip.Addr, more int) func(context.Context, *field) error {
	return func(ctx context.Context, f *field) error {
		return repeat(ctx, from(f), f.server, func(a *adversary, n int) error {
			st, client, seq := a.exchangeID(fmt.Sprintf("adversary %d", n), more)
			switch {
			case st == 0 && from(f) == f.stranger:
				return errors.New("a stranger has a client record")
			case st == 0:
				a.createSession(client, seq)
			}
			return nil
		})
	}
}

// nameOfAnother is what ends a client's state where everybody may do so.
func nameOfAnother(ctx context.Context, f *field) error {
	return repeat(ctx, f.stranger, f.server, func(a *adversary, _ int) error {
		if st, client, seq := a.exchangeID(bystanderName, 0); st == 0 {
			a.createSession(client, seq)
			return errors.New("a stranger has the client's record")
		}
		return nil
	})
}

func mounts(ctx context.Context, f *field) error {
	return repeat(ctx, f.stranger, f.server, func(a *adversary, _ int) error {
		if st, _ := a.mount3(secretExport); st == 0 {
			return errors.New("a stranger has mounted")
		}
		return nil
	})
}

// highPort is what any process on the bystander's machine can send.
func highPort(ctx context.Context, f *field) error {
	a, err := connect(ctx, f.bystander, f.server, false)
	if err != nil {
		return err
	}
	if st, _ := a.mount3(secretExport); st == 0 {
		return errors.New("he has mounted")
	}
	if a.getAttr3(f.root) == 0 {
		return errors.New("he reads by a handle")
	}
	if st, _, _ := a.exchangeID("a user", 0); st == 0 {
		return errors.New("he has a client record")
	}
	return nil
}

// handles tries handles of others, and such as are made of the neighbour's own, until ctx ends.
func handles(ctx context.Context, f *field) error {
	a, err := connect(ctx, f.neighbour, f.server, true)
	if err != nil {
		return err
	}
	st, own := a.mount3("/pub")
	if st != 0 || a.getAttr3(own) != 0 {
		return fmt.Errorf("the neighbour cannot use its own export: %d", st)
	}
	for _, h := range [][]byte{f.root, f.file} {
		if a.getAttr3(h) == 0 {
			return fmt.Errorf("the neighbour reads with the handle %x", h)
		}
	}
	for ino := uint64(1); ctx.Err() == nil; ino = ino%50 + 1 {
		for _, h := range madeUp(own, ino) {
			if a.getAttr3(h) == 0 && string(h) != string(own) {
				return fmt.Errorf("the handle %x of inode %d opens something", h, ino)
			}
		}
	}
	return nil
}

// madeUp returns handles of an inode: the neighbour's own with other numbers in it, and those of
// the form that had a checksum only.
func madeUp(own []byte, ino uint64) (all [][]byte) {
	for _, export := range []uint32{volume.ExportID("/pub"), volume.ExportID(secretExport), 0} {
		h := append([]byte(nil), own...)
		binary.BigEndian.PutUint32(h[4:], export)
		binary.BigEndian.PutUint64(h[8:], ino)
		all = append(all, h)
		for _, generation := range []uint32{0, 1} {
			old := binary.BigEndian.AppendUint32([]byte{1, 0, 0, 0}, export)
			old = binary.BigEndian.AppendUint32(old, 1) // the volume's number
			old = binary.BigEndian.AppendUint64(old, ino)
			old = binary.BigEndian.AppendUint32(old, generation)
			all = append(all, binary.BigEndian.AppendUint32(old, crc32.Checksum(old, crc32.MakeTable(crc32.Castagnoli))))
		}
	}
	return all
}

// greedy writes or reads as much as the server lets him, over several connections. He may do so:
// what matters is what the bystander feels.
func greedy(reads bool) func(ctx context.Context, f *field) error {
	return func(ctx context.Context, f *field) error {
		var all sync.WaitGroup
		errs := make([]error, hands)
		for hand := range hands {
			all.Go(func() { errs[hand] = useAll(ctx, f, hand, reads) })
		}
		all.Wait()
		return errors.Join(errs...)
	}
}

// useAll keeps writes or reads under way on a connection of its own until ctx ends.
func useAll(ctx context.Context, f *field, hand int, reads bool) error {
	const size, count = 1 << 20, 32
	c, err := nfsclient.Mount(ctx, nfsclient.Config{Address: f.server, From: f.neighbour, Export: "/pub", Version: "3", Slots: count})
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
			errs[i] = file.Write(ctx, data, uint64(i)*size, nfsclient.FileSync)
			for ctx.Err() == nil && errs[i] == nil {
				if reads {
					_, _, errs[i] = file.Read(ctx, data, uint64(i)*size)
				} else {
					errs[i] = file.Write(ctx, data, uint64(i)*size, nfsclient.FileSync)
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

// sessions counts on from a session of the neighbour's own, in both directions.
func sessions(ctx context.Context, f *field) error {
	a, err := connect(ctx, f.neighbour, f.server, true)
	if err != nil {
		return err
	}
	st, client, seq := a.exchangeID("neighbour", 0)
	if st != 0 {
		return fmt.Errorf("the neighbour has no client record: %d", st)
	}
	st, own := a.createSession(client, seq)
	if st != 0 {
		return fmt.Errorf("the neighbour has no session: %d", st)
	}
	for n := uint64(1); ctx.Err() == nil; n++ {
		for _, at := range []int{0, 8} { // the client's number and the session's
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
