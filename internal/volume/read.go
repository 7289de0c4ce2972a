package volume

// cuts lets readers detect that an object was truncated, punched or removed (a "cut") during their
// read. Apply cuts objects with the volume's lock released, before it updates the inode. Guarded by
// Volume.mu.
type cuts struct {
	count   uint64           // number of cuts ever started
	running map[Ino]struct{} // cuts started by the entry being applied
	done    chan struct{}    // closed when that entry is published
}

// begin records that a cut is about to start.
func (c *cuts) begin(ino Ino) {
	c.count++
	if c.running == nil {
		c.running = map[Ino]struct{}{}
	}
	if len(c.running) == 0 {
		c.done = make(chan struct{})
	}
	c.running[ino] = struct{}{}
}

// publish marks all running cuts as finished.
func (c *cuts) publish() {
	if len(c.running) > 0 {
		clear(c.running)
		close(c.done)
	}
}

// readTries is the number of times that a reader tries with the lock released. After that, it holds
// the lock during the read so that no cut can start.
const readTries = 3

// Read fills buf from off. It returns the number of bytes before the end of the file and whether
// the end was reached.
//
// The volume's lock is released during the disk read, so in a read Tx the data may be newer than n,
// but never older. In Apply, count and eof are the same on every replica. However, on a replica
// that is catching up after a crash or from an image, the data of files larger than InlineBytes may
// be newer than the entry. That data must not end up in replicated state, such as a recorded reply.
func (tx *Tx) Read(n *Inode, off uint64, buf []byte) (count int, eof bool, errno Errno) {
	n, errno = tx.current(n)
	if errno != OK {
		return 0, false, errno
	}
	for try := 1; ; try++ {
		switch n.Type {
		case TypeFile:
		case TypeDir:
			return 0, false, ErrIsDir
		default:
			return 0, false, ErrInval
		}
		tx.recordRead(n)
		if off >= n.Size {
			return 0, true, OK
		}
		part := buf[:min(uint64(len(buf)), n.Size-off)]
		eof = off+uint64(len(part)) == n.Size
		if n.Inline {
			b, errno := tx.content(n)
			if errno != OK {
				return 0, false, errno
			}
			tx.v.onIO(len(part), 0)
			return copy(part, b[off:]), eof, OK
		}
		if len(part) == 0 {
			return 0, eof, OK
		}
		var whole bool
		if n, whole, errno = tx.readObject(n, off, part, try); errno != OK {
			return 0, false, errno
		}
		if whole {
			tx.v.onIO(len(part), 0)
			return len(part), eof, OK
		}
	}
}

// readObject reads an object with the lock released and reports whether the data is consistent. If
// the object was cut in the meantime, it returns the inode to retry with.
func (tx *Tx) readObject(n *Inode, off uint64, buf []byte, try int) (*Inode, bool, Errno) {
	c := &tx.v.cuts
	if tx.writable {
		// Pending changes must reach the object first. There are no other writers.
		if tx.flushObjects(); tx.err != nil {
			return nil, false, ErrIO
		}
	} else if _, cutting := c.running[n.Ino]; cutting {
		done := c.done
		tx.unlocked(func() { <-done })
		n, errno := tx.inode(n.Ino)
		return n, false, errno
	}
	before := c.count
	var err error
	read := func() { err = tx.store.ReadObject(uint64(n.Ino), int64(off), buf) }
	if try > readTries && !tx.writable {
		read()
	} else {
		tx.unlocked(read)
	}
	if err != nil {
		return nil, false, tx.fail("read object", err)
	}
	if tx.writable || c.count == before {
		return n, true, OK
	}
	if _, cutting := c.running[n.Ino]; cutting {
		return n, false, OK
	}
	now, errno := tx.inode(n.Ino)
	return now, errno == OK && now.Change == n.Change, errno
}
