package queue

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

const (
	// FloorArgument makes the benchmark's program call ServeFloor. A directory follows it.
	FloorArgument = "serve-floor"
	// FloorPort is where the floor listens.
	FloorPort = ":2049"
)

// The floor decodes nothing. It finds what it needs at these offsets of the generator's requests.
const (
	floorHandleBytes = 32

	opcodeAt    = 72 + 36 + 8 + floorHandleBytes // after the headers, SEQUENCE and PUTFH
	offsetAt    = opcodeAt + wordBytes + stateIDBytes
	readCountAt = offsetAt + 8
	writeDataAt = offsetAt + 16
)

const (
	// Replies have about the size of real ones, but their results are zeros.
	readResultBytes, otherResultBytes = 76, 232

	// A batch ends when no more input is buffered, or at one of these sizes.
	batchReplyBytes, batchLogBytes = 64 << 10, 2 << 20

	floorLogBytes = 64 << 20
	stagingBytes  = batchLogBytes + maxRecordBytes
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// floor does only what every server with checksums and a log must do. It reads a block and computes
// its checksum. For a write, it computes the checksums, and logs each batch with one synchronous
// write. A small write also goes to the file, while a large one stays in the log. It has no
// metadata and no replicas.
type floor struct {
	file, log *os.File
	logOffset int64

	head    [writeDataAt]byte // of the current request
	staged  []byte            // for the log; its capacity is stagingBytes
	replies xdr.Encoder
}

// ServeFloor creates the floor's files in dir, and serves one connection at a time until an error
// occurs.
func ServeFloor(dir string) error {
	file, err := openFilled(filepath.Join(dir, "floor.data"), FileBytes, 0 /* flags */)
	if err != nil {
		return err
	}
	defer file.Close()
	log, err := openFilled(filepath.Join(dir, "floor.wal"), floorLogBytes, unix.O_DIRECT|unix.O_DSYNC)
	if err != nil {
		return err
	}
	defer log.Close()

	// O_DIRECT needs aligned memory.
	staging, err := unix.Mmap(-1, 0, stagingBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Munmap(staging) }()

	listener, err := net.Listen("tcp4", FloorPort)
	if err != nil {
		return err
	}
	defer listener.Close()

	server := &floor{file: file, log: log, staged: staging[:0]}
	for {
		conn, err := listener.Accept()
		if err != nil {
			return err
		}
		err = server.serve(conn)
		conn.Close()
		if !errors.Is(err, io.EOF) {
			return err
		}
	}
}

// openFilled creates a file whose blocks are all on the disk, and opens it with additional flags.
func openFilled(name string, size, flags int) (*os.File, error) {
	file, err := os.Create(name)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	chunk := bytes.Repeat([]byte{1}, LargeBytes)
	for range size / len(chunk) {
		if _, err := file.Write(chunk); err != nil {
			return nil, err
		}
	}
	if err := file.Sync(); err != nil {
		return nil, err
	}
	return os.OpenFile(name, os.O_RDWR|flags, 0)
}

// serve answers requests, and returns io.EOF after the last one.
func (f *floor) serve(conn io.ReadWriter) error {
	reader := bufio.NewReaderSize(conn, readAheadBytes)
	for {
		if err := f.execute(reader); err != nil {
			return err
		}
		if reader.Buffered() > 0 && f.replies.Len() < batchReplyBytes && len(f.staged) < batchLogBytes {
			continue
		}

		if err := f.writeLog(); err != nil {
			return err
		}
		if _, err := conn.Write(f.replies.Bytes()); err != nil {
			return err
		}
		f.replies.Truncate(0)
	}
}

// execute reads one request, and adds its reply to the batch.
func (f *floor) execute(reader *bufio.Reader) error {
	size, err := readMark(reader)
	if err != nil {
		return err
	}
	headBytes, err := io.ReadFull(reader, f.head[:min(size, len(f.head))])
	if err != nil {
		return err
	}

	markAt := f.replies.Len()
	f.replies.Extend(markBytes)
	rpc.AppendAccepted(&f.replies, binary.BigEndian.Uint32(f.head[:]), rpc.Success)

	opcode := binary.BigEndian.Uint32(f.head[opcodeAt:])
	offset := int64(binary.BigEndian.Uint64(f.head[offsetAt:]))
	switch opcode {
	case opRead:
		clear(f.replies.Extend(readResultBytes))
		data := f.replies.Extend(int(binary.BigEndian.Uint32(f.head[readCountAt:])))
		_, err = f.file.ReadAt(data, offset)
		checksumBlocks(data)
	case opWrite:
		clear(f.replies.Extend(otherResultBytes))
		err = f.write(reader, offset, size-headBytes)
	case opLookup:
		clear(f.replies.Extend(otherResultBytes))
		_, err = reader.Discard(size - headBytes)
	default:
		err = fmt.Errorf("the floor does not serve operation %d", opcode)
	}

	f.replies.PutUint32(markAt, lastFragment|uint32(f.replies.Len()-markAt-markBytes))
	return err
}

// write reads the data of a WRITE, and adds it to the batch.
func (f *floor) write(reader io.Reader, offset int64, count int) error {
	start := len(f.staged)
	f.staged = f.staged[:start+count]
	data := f.staged[start:]
	if _, err := io.ReadFull(reader, data); err != nil {
		return err
	}

	checksumBlocks(data)
	if count == LargeBytes {
		return nil
	}
	_, err := f.file.WriteAt(data, offset)
	return err
}

// writeLog writes the batch's data to the log, which is a ring.
func (f *floor) writeLog() error {
	if len(f.staged) == 0 {
		return nil
	}
	if f.logOffset+int64(len(f.staged)) > floorLogBytes {
		f.logOffset = 0
	}

	written, err := f.log.WriteAt(f.staged, f.logOffset)
	f.logOffset += int64(written)
	f.staged = f.staged[:0]
	return err
}

// checksumBlocks spends the time that the checksums of data take.
func checksumBlocks(data []byte) {
	for block := range slices.Chunk(data, SmallBytes) {
		crc32.Checksum(block, castagnoli)
	}
}
