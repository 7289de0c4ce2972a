package loadgen

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"time"

	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
)

// A record consists of its length, the writer ID, the record number, a checksum of the payload, and
// the payload.
const (
	recordHeaderBytes = 20
	maxRecordBytes    = 16 << 10
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// appendRecord appends a writer's record, whose contents depend only on writer and number.
func appendRecord(buf []byte, writer int, number uint64) []byte {
	// The length and the payload come from the generator SplitMix64.
	state := (uint64(writer)+1)*0x9e3779b97f4a7c15 + number*0xbf58476d1ce4e5b9
	random := func() uint64 {
		state += 0x9e3779b97f4a7c15
		z := state
		z = (z ^ z>>30) * 0xbf58476d1ce4e5b9
		z = (z ^ z>>27) * 0x94d049bb133111eb
		return z ^ z>>31
	}

	const (
		wordBytes = 8
		maxWords  = (maxRecordBytes - recordHeaderBytes) / wordBytes
	)
	words := 1 + int(random()%maxWords)

	buf = binary.BigEndian.AppendUint32(buf, uint32(recordHeaderBytes+words*wordBytes))
	buf = binary.BigEndian.AppendUint32(buf, uint32(writer))
	buf = binary.BigEndian.AppendUint64(buf, number)
	checksumAt := len(buf)
	buf = append(buf, 0, 0, 0, 0)

	payloadAt := len(buf)
	for range words {
		buf = binary.BigEndian.AppendUint64(buf, random())
	}
	binary.BigEndian.PutUint32(buf[checksumAt:], crc32.Checksum(buf[payloadAt:], castagnoli))
	return buf
}

// writer appends records to a sequence of files.
type writer struct {
	workload     *Workload
	client       Client
	id           int
	files        []*recordFile // oldest first; the last one grows
	filesCreated int
	nextRecord   uint64 // number of the next record
	buf          []byte
}

// recordFile is a file of acknowledged records.
type recordFile struct {
	name        string
	file        nfsclient.File // nil once it is full
	firstRecord uint64         // number of its first record
	ackedBytes  int            // number of bytes acknowledged
}

func (w *Workload) newWriter(ctx context.Context, id int) (worker, error) {
	client, err := w.mount(ctx)
	if err != nil {
		return nil, err
	}
	wr := &writer{workload: w, client: client, id: id}
	err = wr.newFile(ctx)
	return wr, err
}

func (wr *writer) newFile(ctx context.Context) error {
	name := fmt.Sprintf("writer-%d-%d", wr.id, wr.filesCreated)
	f, err := wr.client.Open(ctx, wr.workload.dir, name, nfsclient.OpenOptions{Create: nfsclient.Guarded, Write: true})
	if err != nil {
		return fmt.Errorf("creating %s: %w", name, err)
	}
	wr.filesCreated++
	wr.files = append(wr.files, &recordFile{name: name, file: f, firstRecord: wr.nextRecord})
	return nil
}

// step appends a record, or starts a new file if the current one is full.
func (wr *writer) step(ctx context.Context) error {
	current := wr.files[len(wr.files)-1]
	// The file is nil if an earlier rotation failed after closing it.
	if current.file == nil || current.ackedBytes >= wr.workload.cfg.FileBytes {
		return wr.rotate(ctx, current)
	}

	wr.buf = appendRecord(wr.buf[:0], wr.id, wr.nextRecord)
	began := time.Now()
	if err := current.file.Write(ctx, wr.buf, uint64(current.ackedBytes)); err != nil {
		return fmt.Errorf("appending to %s at %d: %w", current.name, current.ackedBytes, err)
	}

	current.ackedBytes += len(wr.buf)
	wr.nextRecord++
	// Workload.Gap measures outages as the first writer sees them.
	if wr.id == 0 {
		wr.workload.acks.Add(began, time.Now())
	}
	wr.workload.recordOps(1, len(wr.buf))
	return nil
}

// rotate starts a new file and removes the oldest file if there are too many.
func (wr *writer) rotate(ctx context.Context, full *recordFile) error {
	if full.file != nil {
		if err := full.file.Close(ctx); err != nil {
			return fmt.Errorf("closing %s: %w", full.name, err)
		}
		full.file = nil
	}

	if len(wr.files) >= wr.workload.cfg.Files {
		oldest := wr.files[0]
		if err := wr.check(ctx, wr.client, oldest); err != nil {
			return err
		}
		if err := wr.client.Remove(ctx, wr.workload.dir, oldest.name); err != nil {
			return fmt.Errorf("removing %s: %w", oldest.name, err)
		}
		wr.files = wr.files[1:]
	}

	wr.workload.recordOps(2, 0 /* bytes */) // closing one file and creating the next
	return wr.newFile(ctx)
}

func (wr *writer) verify(ctx context.Context, fresh Client) error {
	for _, f := range wr.files {
		if err := wr.check(ctx, fresh, f); err != nil {
			return err
		}
	}
	return nil
}

// check reads a file back and compares every acknowledged byte. Lost data is added to the findings.
// An error means only that the file could not be checked.
func (wr *writer) check(ctx context.Context, client Client, records *recordFile) error {
	if records.ackedBytes == 0 {
		return nil
	}

	file, err := client.Open(ctx, wr.workload.dir, records.name, nfsclient.OpenOptions{Read: true})
	if errors.Is(err, nfsstatus.ErrNoEnt) {
		wr.workload.findings.addLost(uint64(records.ackedBytes), "%s is missing (%d acknowledged bytes)",
			records.name, records.ackedBytes)
		return nil
	}
	if err != nil {
		return fmt.Errorf("opening %s: %w", records.name, err)
	}

	// The expected records are generated again from their numbers.
	var bad differences
	number := records.firstRecord
	got := make([]byte, maxRecordBytes)
	for offset := 0; offset < records.ackedBytes; {
		want := appendRecord(wr.buf[:0], wr.id, number)
		wr.buf = want // keeps the buffer if it has grown
		read, _, err := file.Read(ctx, got[:len(want)], uint64(offset))
		if err != nil {
			return fmt.Errorf("reading %s at %d: %w", records.name, offset, err)
		}
		bad.compare(want, got[:read], offset)
		offset += len(want)
		number++
	}

	if bad.count > 0 {
		wr.workload.findings.addLost(uint64(bad.count),
			"%s: %d of %d acknowledged bytes differ, the first at offset %d",
			records.name, bad.count, records.ackedBytes, bad.firstOffset)
	}
	return file.Close(ctx)
}

// differences counts the bytes that differ from the written data.
type differences struct{ count, firstOffset int }

// compare counts the bytes of want, which starts at offset, that differ in got or are missing.
func (d *differences) compare(want, got []byte, offset int) {
	for i := range want {
		if i < len(got) && got[i] == want[i] {
			continue
		}
		if d.count == 0 {
			d.firstOffset = offset + i
		}
		d.count++
	}
}
