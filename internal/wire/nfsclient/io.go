package nfsclient

import (
	"errors"
	"fmt"

	"holdfast/internal/wire/xdr"
)

// readAll reads into p with READs of up to size bytes, until p is full or the file ends.
func readAll(p []byte, off uint64, size int, read func(part []byte, off uint64) (n int, eof bool, err error)) (n int, eof bool, err error) {
	for n < len(p) && !eof {
		var got int
		if got, eof, err = read(p[n:min(len(p), n+size)], off+uint64(n)); err != nil {
			return n, false, err
		}
		if got == 0 && !eof {
			return n, false, errors.New("nfsclient: READ returned no data and no end of file")
		}
		n += got
	}
	return n, eof, nil
}

// fileSync is FILE_SYNC of stable_how (RFC 1813 section 3.3.7).
const fileSync = 2

// writeResult is the result of a WRITE.
type writeResult struct {
	count     int
	committed uint32
}

func (w *writeResult) decode(d *xdr.Decoder) {
	w.count = int(d.Uint32())
	w.committed = d.Uint32()
	d.Fixed(verifierBytes)
}

// writeAll writes all of p with WRITEs of up to size bytes, and handles short writes.
func writeAll(p []byte, off uint64, size int, write func(part []byte, off uint64) (writeResult, error)) error {
	for len(p) > 0 {
		part := p[:min(len(p), size)]
		w, err := write(part, off)
		switch {
		case err != nil:
			return err
		case w.count < 1 || w.count > len(part):
			return fmt.Errorf("nfsclient: WRITE: %d of %d bytes written", w.count, len(part))
		case w.committed != fileSync:
			return errors.New("nfsclient: WRITE: the server has not made the data stable")
		}
		p, off = p[w.count:], off+uint64(w.count)
	}
	return nil
}

// ErrEndless is returned for a directory whose listing makes no progress.
var ErrEndless = errors.New("the server's listing of the directory does not end")

// listAll calls fn for the entries that read returns batch by batch, except "." and "..".
func listAll(fn func(DirEntry) error, read func(cookie uint64) (batch []DirEntry, eof bool, err error)) error {
	// Comparing with the cookie at each power of two finds any cycle (Brent's algorithm).
	for cookie, mark, pages := uint64(0), uint64(0), 1; ; pages++ {
		batch, eof, err := read(cookie)
		if err != nil {
			return err
		}
		for _, e := range batch {
			cookie = e.Cookie
			if e.Name == "." || e.Name == ".." {
				continue
			}
			if err := fn(e); err != nil {
				return err
			}
		}
		switch {
		case eof:
			return nil
		case len(batch) == 0 || cookie == mark || pages == maxPages:
			return ErrEndless
		case pages&(pages-1) == 0:
			mark = cookie
		}
	}
}

// maxPages limits the replies for one directory.
const maxPages = 1 << 22
