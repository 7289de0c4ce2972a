// Package queue measures what a request costs a server whose queue is full. It has a generator that
// keeps a fixed number of NFSv4.1 requests in flight, and the floor: a server that answers the
// generator with the least work possible.
//
// The generator shares the CPUs with the servers, so it must be cheap. Package
// nfsclient needs a goroutine for each request in flight. Here, one goroutine reads a reply and
// sends the next request of that slot, with one system call for each request, as Linux does.
package queue

import (
	"fmt"
	"io"
	"math/rand/v2"
	"strconv"
	"time"
)

// The sizes of requests and files, in bytes.
const (
	SmallBytes  = 4 << 10
	MediumBytes = 32 << 10
	LargeBytes  = 1 << 20
	FileBytes   = 256 << 20
)

// Operation is what a Load repeats.
type Operation int

// Small reads and writes have random offsets in a file of FileBytes. Larger ones are sequential,
// and start over at its end. Writes are stable.
const (
	Read   Operation = iota
	Write            // creates the file if it is missing
	Lookup           // of a random file that Create has left
	Create           // OPEN, WRITE and CLOSE of a new file, in a new directory
)

// Load describes the requests on one connection.
type Load struct {
	Operation Operation
	// Name is the file of Read and Write, or the directory of Lookup and Create.
	Name string
	// Bytes is the size of each READ or WRITE: SmallBytes, MediumBytes or LargeBytes.
	Bytes int
	// Depth is the number of requests in flight.
	Depth int
	// Files is the number of files from which Lookup chooses.
	Files int
	// Seed selects the random offsets, names and data.
	Seed uint64
}

// Generator sends a Load. It is not safe for concurrent use, and is useless after an error.
type Generator struct {
	load    Load
	session *session
	target  openFile // a directory has no stateid
	random  *rand.Rand
	data    []byte
	started int        // operations
	creates []creation // by slot
}

// creation is the progress of one Create.
type creation struct {
	awaited uint32 // opOpen, opWrite or opClose
	file    openFile
}

func newGenerator(conn io.ReadWriter, load Load) *Generator {
	g := &Generator{
		load:    load,
		session: newSession(conn, load.Depth),
		random:  rand.New(rand.NewPCG(load.Seed, 0)),
		data:    make([]byte, load.Bytes),
		creates: make([]creation, load.Depth),
	}
	for i := range g.data {
		g.data[i] = byte(g.random.Uint32())
	}
	return g
}

// Connect creates a session with an NFS server, and opens the load's file or directory in the
// export /data. The caller closes conn, which also interrupts the generator.
func Connect(conn io.ReadWriter, load Load) (*Generator, error) {
	g := newGenerator(conn, load)
	if err := g.session.establish(); err != nil {
		return nil, fmt.Errorf("create a session: %w", err)
	}
	export, err := g.session.lookup(nil /* the root */, "data")
	if err != nil {
		return nil, fmt.Errorf("look up the export: %w", err)
	}

	switch load.Operation {
	case Read, Write:
		g.target, err = g.session.open(export, load.Name, load.Operation == Write)
	case Lookup:
		g.target.handle, err = g.session.lookup(export, load.Name)
	case Create:
		g.target.handle, err = g.session.mkdir(export, load.Name)
	}
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", load.Name, err)
	}
	return g, nil
}

// ConnectFloor is like Connect for the floor, which has no sessions and cannot Create.
func ConnectFloor(conn io.ReadWriter, load Load) *Generator {
	g := newGenerator(conn, load)
	g.target.handle = make([]byte, floorHandleBytes)
	return g
}

// Close removes the generator's state from the server, where it would expire during a later
// measurement.
func (g *Generator) Close() error {
	if !g.session.established {
		return nil
	}
	if g.load.Operation == Read || g.load.Operation == Write {
		g.session.encodeClose(0, &g.target)
		if err := g.session.call(); err != nil {
			return err
		}
	}
	return g.session.destroy()
}

// RunFor starts operations for the given time, waits for them, and returns their number.
func (g *Generator) RunFor(duration time.Duration) (int, error) {
	before := g.started
	began := time.Now()
	err := g.run(func() bool { return time.Since(began) < duration })
	return g.started - before, err
}

// RunCount performs the given number of operations.
func (g *Generator) RunCount(count int) error {
	end := g.started + count
	return g.run(func() bool { return g.started < end })
}

// run keeps all slots busy while more returns true, and then waits for the remaining replies.
func (g *Generator) run(more func() bool) error {
	busy := 0
	for ; busy < g.load.Depth && more(); busy++ {
		if err := g.start(busy); err != nil {
			return err
		}
	}

	for busy > 0 {
		slot, err := g.session.receive()
		if err != nil {
			return err
		}

		// A server must not look cheap because it has returned less than was asked.
		if g.load.Operation == Read && g.session.results.Remaining() < g.load.Bytes {
			return fmt.Errorf("a READ of %s returned fewer than %d bytes", g.load.Name, g.load.Bytes)
		}

		switch {
		case g.load.Operation == Create && g.creates[slot].awaited != opClose:
			err = g.continueCreate(slot)
		case more():
			err = g.start(slot)
		default:
			busy--
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// start sends the first request of the next operation.
func (g *Generator) start(slot int) error {
	var payload []byte
	switch g.load.Operation {
	case Read:
		g.session.encodeRead(slot, &g.target, g.nextOffset(), g.load.Bytes)
	case Write:
		g.session.encodeWrite(slot, &g.target, g.nextOffset(), g.load.Bytes)
		payload = g.data
	case Lookup:
		g.session.encodeLookup(slot, g.target.handle, fileName(g.random.IntN(g.load.Files)))
	case Create:
		g.session.encodeOpen(slot, g.target.handle, fileName(g.started), accessWrite, true /* create */)
		g.creates[slot].awaited = opOpen
	}

	g.started++
	return g.session.send(payload)
}

// continueCreate sends the request that follows the reply to an OPEN or a WRITE.
func (g *Generator) continueCreate(slot int) error {
	create := &g.creates[slot]
	if create.awaited == opWrite {
		create.awaited = opClose
		g.session.encodeClose(slot, &create.file)
		return g.session.send(nil)
	}

	file, err := g.session.decodeOpen()
	if err != nil {
		return err
	}
	*create = creation{awaited: opWrite, file: file}
	g.session.encodeWrite(slot, &file, 0 /* offset */, len(g.data))
	return g.session.send(g.data)
}

func (g *Generator) nextOffset() int {
	blocks := FileBytes / g.load.Bytes
	if g.load.Bytes > SmallBytes {
		return g.started % blocks * g.load.Bytes
	}
	return g.random.IntN(blocks) * g.load.Bytes
}

func fileName(number int) string { return "f" + strconv.Itoa(number) }
