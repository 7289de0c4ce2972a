package activity

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"os"
	"slices"
	"time"

	"holdfast/internal/base/wait"
)

// HistoryFile is the name of the history in the data directory.
const HistoryFile = "history"

const (
	saveInterval = time.Minute
	// lastSaveTimeout keeps a hung disk from holding up the end of the process.
	lastSaveTimeout = 2 * time.Second
	// minRewriteBytes is the size up to which the file is only appended to.
	minRewriteBytes = 256 << 10

	// A record is recordMark, the length and the checksum of its body, and the body: a frame's
	// tier, slot, node and steps as varints, and its data. The mark ends with the version.
	recordMark   = "\xffHH1"
	headerBytes  = len(recordMark) + 4 + 4
	maxBodyBytes = 4*binary.MaxVarintLen64 + maxFrameBytes
	// usualOverhead is about how much larger a record is than its frame's data.
	usualOverhead = headerBytes + 7
)

var errNoRoom = errors.New("the disk is nearly full")

// file keeps a store on disk. Changed frames are appended without a flush, and the file is replaced
// when half of it is outdated. Damage costs only the records that it touches.
type file struct {
	path string
	// seed starts each checksum, so that the records of another cluster are invalid.
	seed    uint32
	hasRoom func(bytes uint64) bool
	store   *store
	// incomplete is set if frames that are marked as saved may be missing from the file.
	incomplete bool
	// unread is set if the file could not be opened. It must not be replaced then.
	unread bool
}

func (s *Service) newFile() *file {
	seed := crc32.ChecksumIEEE([]byte(s.cfg.ClusterID))
	return &file{path: s.cfg.Path, seed: seed, hasRoom: s.cfg.HasRoom, store: s.store}
}

// keepFile loads the history, and then saves it regularly and when ctx is done.
func (s *Service) keepFile(ctx context.Context) {
	file := s.newFile()
	if err := file.load(); err != nil {
		s.cfg.Log.Warn("failed to read the history of the load; other data nodes will supply theirs", "err", err)
	}
	s.updateTrends()

	failing := false
	for running := true; running; {
		running = wait.Pause(ctx, saveInterval)
		err := file.save()
		if err != nil && !failing {
			s.cfg.Log.Warn("failed to save the history of the load; keeping it in memory", "err", err)
		}
		failing = err != nil
	}
}

func (f *file) temporary() string { return f.path + ".tmp" }

func (f *file) load() error {
	_ = os.Remove(f.temporary()) // only a crash leaves it behind

	in, err := os.Open(f.path)
	f.unread = false
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		f.unread = true
		return err
	}
	defer in.Close()

	records := bufio.NewScanner(in)
	records.Buffer(make([]byte, 64<<10), 2*maxBodyBytes)
	records.Split(f.nextBody)
	for records.Scan() {
		body := decoder(records.Bytes())
		frame := Frame{saved: true}
		frame.Tier = int(body.number())
		frame.Slot = int64(body.number())
		frame.Node = body.number()
		frame.Steps = body.number()
		frame.Data = slices.Clone(body)
		f.store.put(frame)
	}

	// Records behind an unreadable block would be lost at every start.
	f.incomplete = records.Err() != nil
	return records.Err()
}

// nextBody is a bufio.SplitFunc that skips everything but valid records.
func (f *file) nextBody(data []byte, atEOF bool) (advance int, body []byte, err error) {
	for ; len(data)-advance >= headerBytes; advance++ {
		record, marked := bytes.CutPrefix(data[advance:], []byte(recordMark))
		size := binary.BigEndian.Uint32(record)
		if !marked || size > maxBodyBytes {
			continue
		}

		end := advance + headerBytes + int(size)
		if end > len(data) {
			if atEOF {
				continue
			}
			break
		}

		body = data[advance+headerBytes : end]
		if f.checksum(body) == binary.BigEndian.Uint32(record[4:]) {
			return end, body, nil
		}
	}
	return advance, nil, nil
}

func (f *file) checksum(body []byte) uint32 { return crc32.Update(f.seed, crc32.IEEETable, body) }

// save writes the frames that have changed.
func (f *file) save() error {
	if f.unread {
		if err := f.load(); err != nil {
			return err
		}
	}

	var total, changed uint64
	f.store.each(func(frame *Frame) {
		size := uint64(usualOverhead + len(frame.Data))
		total += size
		if !frame.saved {
			changed += size
		}
	})
	if changed == 0 && !f.incomplete {
		return nil
	}

	info, err := os.Stat(f.path)
	canAppend := err == nil && !f.incomplete && uint64(info.Size()) < max(2*total, minRewriteBytes)
	switch {
	case canAppend && f.hasRoom(changed):
		err = f.appendChanges()
	case !canAppend && f.hasRoom(total):
		err = f.rewrite()
	default:
		return errNoRoom
	}
	f.incomplete = err != nil
	return err
}

func (f *file) appendChanges() error {
	out, err := os.OpenFile(f.path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	err = f.write(out, f.store.takeForSaving(false /* all */))
	return errors.Join(err, out.Close())
}

// rewrite replaces the file. The directory needs no flush, because the old file is valid too.
func (f *file) rewrite() error {
	out, err := os.OpenFile(f.temporary(), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(f.temporary()) }() // it is gone after a success
	defer out.Close()

	if err := f.write(out, f.store.takeForSaving(true /* all */)); err != nil {
		return err
	}
	if err := out.Sync(); err != nil {
		return err
	}
	return os.Rename(f.temporary(), f.path)
}

func (f *file) write(out *os.File, frames []Frame) error {
	buffered := bufio.NewWriterSize(out, 64<<10)
	var body, record []byte
	for _, frame := range frames {
		body = appendNumbers(body[:0], uint64(frame.Tier), uint64(frame.Slot), frame.Node, frame.Steps)
		body = append(body, frame.Data...)

		record = append(record[:0], recordMark...)
		record = binary.BigEndian.AppendUint32(record, uint32(len(body)))
		record = binary.BigEndian.AppendUint32(record, f.checksum(body))
		record = append(record, body...)
		if _, err := buffered.Write(record); err != nil {
			return err
		}
	}
	return buffered.Flush()
}
