package nfsclient

import (
	"errors"
	"fmt"
	"math/bits"

	"holdfast/internal/wire/xdr"
)

// readAll reads into buf with READs of up to size bytes, until buf is full or the file ends.
func readAll(
	buf []byte, off uint64, size int, read func(part []byte, off uint64) (n int, eof bool, err error),
) (total int, eof bool, err error) {
	for total < len(buf) && !eof {
		end := min(len(buf), total+size)
		var got int
		got, eof, err = read(buf[total:end], off+uint64(total))
		if err != nil {
			return total, false, err
		}
		if got == 0 && !eof {
			return total, false, errors.New("nfsclient: READ returned no data and no end of file")
		}

		total += got
	}
	return total, eof, nil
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
	d.Fixed(verifierBytes) // only unstable writes need the verifier
}

// writeAll writes all of data with WRITEs of up to size bytes, and handles short writes.
func writeAll(data []byte, off uint64, size int, write func(part []byte, off uint64) (writeResult, error)) error {
	for len(data) > 0 {
		part := data[:min(len(data), size)]
		result, err := write(part, off)
		switch {
		case err != nil:
			return err
		case result.count < 1 || result.count > len(part):
			return fmt.Errorf("nfsclient: WRITE: %d of %d bytes written", result.count, len(part))
		case result.committed != fileSync:
			return errors.New("nfsclient: WRITE: the server has not made the data stable")
		}

		data = data[result.count:]
		off += uint64(result.count)
	}
	return nil
}

// ErrEndless is returned for a directory whose listing makes no progress.
var ErrEndless = errors.New("the server's listing of the directory does not end")

// listAll calls fn for the entries that read returns batch by batch, except "." and "..". read must
// return the entries that follow cookie, which is 0 at the start. listAll returns ErrEndless if the
// listing makes no progress.
func listAll(fn func(DirEntry) error, read func(cookie uint64) (batch []DirEntry, eof bool, err error)) error {
	// A faulty server may list in a circle. mark is the cookie after the last page whose number was
	// a power of two, and any cycle leads back to it in the end (Brent's algorithm).
	var cookie, mark uint64
	for pages := 1; ; pages++ {
		batch, eof, err := read(cookie)
		if err != nil {
			return err
		}

		for _, entry := range batch {
			cookie = entry.Cookie
			if entry.Name == "." || entry.Name == ".." {
				continue
			}
			if err := fn(entry); err != nil {
				return err
			}
		}

		stuck := len(batch) == 0 || cookie == mark
		atPowerOfTwo := bits.OnesCount(uint(pages)) == 1
		switch {
		case eof:
			return nil
		case stuck || pages == maxPages:
			return ErrEndless
		case atPowerOfTwo:
			mark = cookie
		}
	}
}

// maxPages limits the replies for one directory.
const maxPages = 1 << 22
