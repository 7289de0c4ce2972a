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
	{outsider, "announces 300 records of 1 MiB, and sends nothing", holding(theOutsider, 300, true /* announced */, 0)},
	{outsider, "keeps 4100 connections", holding(theOutsider, 4100, false /* announced */, 0)},
	{outsider, "makes client records without a pause", records(theOutsider, 0)},
	{outsider, "does so with 1 MiB of zeros in each", records(theOutsider, 1<<20)},
	{outsider, "impersonates a client that holds locks", impersonate},
	{outsider, "asks for mounts without a pause", mounts},
	{user, "claims to be root", highPort},
	{neighbor, "makes up file handles, and uses real ones of others", handles},
	{neighbor, "ends sessions of others", sessions},
	{neighbor, "begins 300 records of 1 MiB", holding(theNeighbor, 300, true /* announced */, 64<<10)},
	{neighbor, "keeps 4100 connections", holding(theNeighbor, 4100, false /* announced */, 0)},
	{neighbor, "makes client records and sessions without a pause", records(theNeighbor, 0)},
	{neighbor, "keeps 128 writes of 1 MiB under way", greedy(false /* reads */)},
	{neighbor, "keeps 128 reads of 1 MiB under way", greedy(true /* reads */)},
}

func theOutsider(env *environment) netip.Addr { return env.outsider }
func theNeighbor(env *environment) netip.Addr { return env.neighbor }

// holding returns an attack that keeps connections open; see hold.
func holding(
	from func(*environment) netip.Addr, count int, announced bool, sent int,
) func(context.Context, *environment) error {
	return func(ctx context.Context, env *environment) error {
		hold(ctx, from(env), env.server, count, announced, sent)
		return nil // only the impact on the bystander matters
	}
}

// repeat calls do on several connections until ctx is done or do returns an error. It reopens
// closed connections. No two calls get the same number n.
func repeat(ctx context.Context, from netip.Addr, server string, do func(conn *adversary, n int) error) error {
	work := func(first int) error {
		for n := first; ctx.Err() == nil; n += concurrency {
			conn, err := connect(ctx, from, server, true /* reserved */)
			if err != nil {
				continue // the server may refuse an adversary's connections
			}

			for err == nil && conn.Err() == nil {
				err = do(conn, n)
				n += concurrency
			}
			conn.Close()
			if err != nil {
				return err
			}
		}
		return nil
	}

	var wg sync.WaitGroup
	errs := make([]error, concurrency)
	for worker := range concurrency {
		wg.Go(func() { errs[worker] = work(worker) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// records returns an attack that keeps creating client records, with padding bytes after each
// request. An unlisted client must not get any.
func records(from func(*environment) netip.Addr, padding int) func(context.Context, *environment) error {
	return func(ctx context.Context, env *environment) error {
		return repeat(ctx, from(env), env.server, func(conn *adversary, n int) error {
			status, client, seq := conn.exchangeID(fmt.Sprintf("adversary %d", n), padding)
			if status != statusOK {
				return nil
			}
			if from(env) == env.outsider {
				return errors.New("an unlisted client obtained a client record")
			}

			conn.createSession(client, seq)
			return nil
		})
	}
}

// impersonate uses another client's owner name, which destroys that client's state on a server that
// allows it.
func impersonate(ctx context.Context, env *environment) error {
	return repeat(ctx, env.outsider, env.server, func(conn *adversary, _ int) error {
		if status, client, seq := conn.exchangeID(bystanderName, 0 /* padding */); status == statusOK {
			conn.createSession(client, seq)
			return errors.New("an unlisted client took over the client's record")
		}
		return nil
	})
}

// mounts keeps asking for an export that the client may not mount.
func mounts(ctx context.Context, env *environment) error {
	return repeat(ctx, env.outsider, env.server, func(conn *adversary, _ int) error {
		if status, _ := conn.mount3(secretExport); status == statusOK {
			return errors.New("an unlisted client mounted the export")
		}
		return nil
	})
}

// highPort sends requests from an unprivileged port, as any process on the bystander's machine can.
func highPort(ctx context.Context, env *environment) error {
	conn, err := connect(ctx, env.bystander, env.server, false /* reserved */)
	if err != nil {
		return err
	}

	if status, _ := conn.mount3(secretExport); status == statusOK {
		return errors.New("the user mounted the export")
	}
	if conn.getAttr3(env.root) == statusOK {
		return errors.New("the user read attributes through a file handle")
	}
	if status, _, _ := conn.exchangeID("a user", 0 /* padding */); status == statusOK {
		return errors.New("the user obtained a client record")
	}
	return nil
}

// handles tries other clients' file handles, and handles forged from the neighbor's own, until ctx
// is done.
func handles(ctx context.Context, env *environment) error {
	conn, err := connect(ctx, env.neighbor, env.server, true /* reserved */)
	if err != nil {
		return err
	}
	status, own := conn.mount3("/pub")
	if status != statusOK || conn.getAttr3(own) != statusOK {
		return fmt.Errorf("the neighbor cannot use its own export: %d", status)
	}

	for _, handle := range [][]byte{env.root, env.file} {
		if conn.getAttr3(handle) == statusOK {
			return fmt.Errorf("the neighbor reads with the handle %x", handle)
		}
	}

	const lastInode = 50
	for ino := uint64(1); ctx.Err() == nil; ino = ino%lastInode + 1 {
		for _, handle := range forgeHandles(own, ino) {
			if conn.getAttr3(handle) == statusOK && string(handle) != string(own) {
				return fmt.Errorf("the handle %x of inode %d opens something", handle, ino)
			}
		}
	}
	return nil
}

// forgeHandles returns forged handles for an inode: the neighbor's own handle with the numbers
// changed, and handles in the old checksum-only format.
func forgeHandles(own []byte, ino uint64) (forged [][]byte) {
	for _, export := range []uint32{exportfs.ID("/pub"), exportfs.ID(secretExport), 0} {
		// A handle has the export's ID at offset 4, and the inode number at offset 8.
		handle := append([]byte(nil), own...)
		binary.BigEndian.PutUint32(handle[4:], export)
		binary.BigEndian.PutUint64(handle[8:], ino)
		forged = append(forged, handle)

		for _, generation := range []uint32{0, 1} {
			old := binary.BigEndian.AppendUint32([]byte{1, 0, 0, 0}, export)
			old = binary.BigEndian.AppendUint32(old, 1) // volume ID
			old = binary.BigEndian.AppendUint64(old, ino)
			old = binary.BigEndian.AppendUint32(old, generation)
			checksum := crc32.Checksum(old, crc32.MakeTable(crc32.Castagnoli))
			forged = append(forged, binary.BigEndian.AppendUint32(old, checksum))
		}
	}
	return forged
}

// greedy writes or reads as fast as the server allows, over several connections. This is permitted,
// so only the impact on the bystander matters.
func greedy(reads bool) func(ctx context.Context, env *environment) error {
	return func(ctx context.Context, env *environment) error {
		var wg sync.WaitGroup
		errs := make([]error, concurrency)
		for worker := range concurrency {
			wg.Go(func() { errs[worker] = saturate(ctx, env, worker, reads) })
		}
		wg.Wait()
		return errors.Join(errs...)
	}
}

// saturate keeps writes or reads in flight on its own connection until ctx is done.
func saturate(ctx context.Context, env *environment, worker int, reads bool) error {
	const (
		size  = 1 << 20
		count = 32
	)

	client, err := nfsclient.Mount(ctx, nfsclient.Config{
		Address: env.server,
		From:    env.neighbor,
		Export:  "/pub",
		Version: "3",
		Slots:   count,
	})
	if err != nil {
		return err
	}
	name := fmt.Sprintf("greedy %d", worker)
	file, err := client.Open(ctx, client.Root(), name, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err != nil {
		return err
	}

	var wg sync.WaitGroup
	errs := make([]error, count)
	for i := range count {
		wg.Go(func() {
			data := make([]byte, size)
			// Even a reader writes once, so that there is data to read.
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
	wg.Wait()

	if ctx.Err() != nil {
		return nil // the end of the attack has interrupted the calls
	}
	return errors.Join(errs...)
}

// sessions guesses session IDs by counting up and down from one of the neighbor's own.
func sessions(ctx context.Context, env *environment) error {
	conn, err := connect(ctx, env.neighbor, env.server, true /* reserved */)
	if err != nil {
		return err
	}

	status, client, seq := conn.exchangeID("neighbor", 0 /* padding */)
	if status != statusOK {
		return fmt.Errorf("the neighbor has no client record: %d", status)
	}
	status, own := conn.createSession(client, seq)
	if status != statusOK {
		return fmt.Errorf("the neighbor has no session: %d", status)
	}

	for n := uint64(1); ctx.Err() == nil; n++ {
		for _, offset := range []int{0, 8} { // offsets of the client number and the session number
			for _, delta := range []uint64{n, -n} {
				id := append([]byte(nil), own...)
				binary.BigEndian.PutUint64(id[offset:], binary.BigEndian.Uint64(id[offset:])+delta)
				status, _ := conn.compound(opDestroySession, func(e *xdr.Encoder) { e.Fixed(id) })
				if status == statusOK {
					return fmt.Errorf("the session %x has ended", id)
				}
			}
		}
	}
	return nil
}
