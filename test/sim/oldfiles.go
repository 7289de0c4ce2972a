package sim

import (
	"fmt"
	"maps"
	"slices"

	"holdfast/internal/volume"
)

// In some runs, only old files are delegated, as in a writable export with `delegations: old`.
// The clients then write or lock each shared file so rarely that it grows old in between.

// oldAge is locks.Limits.OldAge.
const oldAge = 400 * msec

// oldFiles is what a run knows about the age of the shared files.
type oldFiles struct {
	// nextUse is the time from which a file may be written or locked again, by file handle.
	nextUse map[string]int64
	uses    map[clientFile]fileUse
	// minStep and maxStep bound the errors that the nodes' wall clocks have had.
	minStep, maxStep int64
}

type clientFile struct {
	client *simClient
	fh     string
}

// fileUse is the last acknowledged write or lock of a file. It counts for a client only within the
// session that the client had then, because a power failure may lose both.
type fileUse struct {
	began   int64
	session string
}

// delegatesOld reports whether the run delegates only old files.
func (w *World) delegatesOld() bool {
	mutation := w.cfg.Mutation
	return w.cfg.Seed%4 == 3 || mutation == DelegateNewFiles || mutation == ForgetLockHistory
}

// isLinux reports whether the client calls itself Linux, as the last NFSv4.1 client of such a run
// does. It uses only the shared files, because the other work relies on a status flag that the
// server withholds from Linux.
func (c *simClient) isLinux() bool {
	if !c.world.delegatesOld() {
		return false
	}
	for _, client := range slices.Backward(c.world.clients) {
		if !client.v3 && !client.v40 {
			return client == c && c.num > 0 // The first client sets up and checks the files.
		}
	}
	return false
}

// ownerName returns the name that the client gives in EXCHANGE_ID.
func (c *simClient) ownerName() string {
	if c.isLinux() {
		return fmt.Sprintf("Linux NFSv4.1 client %d", c.num)
	}
	return fmt.Sprintf("client %d", c.num)
}

// useOld reads a shared file, or writes or locks it if it has been left alone for long enough.
func (p *clientProcess) useOld(file *simFile, then func()) {
	world := p.client.world
	old := &world.old
	if old.nextUse == nil {
		old.nextUse = make(map[string]int64)
		old.uses = make(map[clientFile]fileUse)
	}

	due := world.now >= old.nextUse[file.fh]
	if !due && p.client.v3 {
		then()
		return
	}
	if !due {
		p.readShared(file, then)
		return
	}

	empty := old.nextUse[file.fh] == 0 // An empty file never grows old.
	old.nextUse[file.fh] = world.now + 2*oldAge
	if empty || p.client.v3 || p.client.v40 || p.rng.chance(0.2) {
		p.writeShared(file, then)
	} else {
		p.lockShared(file, then)
	}
}

// beginUse returns the function to call when a write or a lock that begins now has succeeded.
func (w *World) beginUse(file *simFile) (succeeded func()) {
	uses := make(map[clientFile]fileUse)
	if w.old.uses != nil {
		for _, client := range w.clients {
			uses[clientFile{client: client, fh: file.fh}] = fileUse{began: w.now, session: client.session.id}
		}
	}
	return func() { maps.Copy(w.old.uses, uses) }
}

// lockShared opens a shared file, locks it and closes it again.
func (p *clientProcess) lockShared(file *simFile, then func()) {
	const readLock = 1
	succeeded := p.client.world.beginUse(file)

	p.compound(cacheReply, func(args *compound) {
		args.putFH(p.client.world.oracle.tree.root)
		args.open(p, shareRead|wantNoDelegation, 0 /* deny */)
		args.existingFile(file.name)

		args.op(opLock)
		args.Uint32(readLock)
		args.Bool(false) // no reclaim
		args.Uint64(0)   // offset
		args.Uint64(1)   // length
		args.Bool(true)  // a new lock-owner
		args.Uint32(0)   // seqid of the open-owner
		args.Uint32(1)   // the current stateid
		args.Fixed(make([]byte, stateIDBytes-4))
		args.Uint32(0) // seqid of the lock-owner
		args.Uint64(p.client.session.clientID)
		args.String(fmt.Sprintf("sharer %d", p.num))
	}, func(reply *results) {
		reply.next(opPutFH)
		id := reply.openResult()
		switch status := reply.next(opLock); status {
		case stOK:
			succeeded()
		case stDenied: // The client has lost a delegation of the file.
		case stLost:
			then()
			return
		default:
			p.unexpected("LOCK "+file.name, status)
			return
		}

		p.opens[file.fh] = id
		p.close(file, then)
	})
}

// checkOld fails the run if the client has just been granted a delegation of a file that cannot be
// old by any node's clock. last is the file's last use before the OPEN was sent.
func (c *simClient) checkOld(file *simFile, last fileUse) {
	world := c.world
	if last.session == "" || last.session != c.session.id {
		return
	}

	age := world.now - last.began + world.old.maxStep - world.old.minStep
	if age < oldAge-msec {
		world.fail("client %d gets a delegation of %s, which was written or locked %d ms ago",
			c.num, file.name, age/msec)
	}
}

// checkLockHistory fails the run if a restart would change which files count as recently locked.
func (sp *serverProcess) checkLockHistory() {
	sp.volume.View(func(tx *volume.Tx) {
		restarted := sp.world.nfs4Server(noReplies{})
		if err := restarted.Load(tx); err != nil {
			sp.world.fail("node %d cannot load its locks: %v", sp.node.id, err)
			return
		}

		stored := restarted.LockManager().Table.Delegations
		current := sp.nfs4.LockManager().Table.Delegations
		for ino := range tx.NextIno() {
			if stored.RecentlyLocked(ino, tx.Now()) != current.RecentlyLocked(ino, tx.Now()) {
				sp.world.fail("node %d has not stored whether inode %d was recently locked", sp.node.id, ino)
				return
			}
		}
	})
}
