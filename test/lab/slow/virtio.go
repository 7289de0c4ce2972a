package slow

import (
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

// VirtioSCSI is the virtio device ID of a SCSI adapter. A virtio block device cannot offer FUA.
const VirtioSCSI = 8

// Requests of the vhost-user protocol. The others need no action.
const (
	getFeatures         = 1
	setMemTable         = 5
	setVringNum         = 8
	setVringAddr        = 9
	setVringKick        = 12
	setVringCall        = 13
	getProtocolFeatures = 15
	getConfig           = 24
)

const (
	// INDIRECT_DESC, PROTOCOL_FEATURES and VERSION_1.
	features = 1<<28 | 1<<30 | 1<<32
	// BACKEND_REQ, without which older guests allocate no interrupt, and CONFIG.
	protocolFeatures = 1<<5 | 1<<9

	vhostHeader = 12       // bytes: the request, flags and the size of the body
	vhostReply  = 1 | 1<<2 // the flags of a reply in version 1

	// Flags of a descriptor.
	descNext     = 1
	descIndirect = 4

	descBytes   = 16
	sectorBytes = 512
	maxSegments = 254
	// requestQueue follows the queues for control and events, which a working disk does not need.
	requestQueue = 2
)

// virtio is a SCSI adapter with one disk, and one split queue of requests in the memory of a
// user-mode Linux guest. It trusts the guest.
type virtio struct {
	disk *Disk
	fds  []int // all that were received

	memory     []byte
	base       uint64 // the guest's address of memory[0]
	kick, call int

	size, next        uint16 // entries in the queue, and the next one to serve
	desc, avail, used []byte
	buffers           [][]byte
}

// ServeVirtio serves the disk to the guest at the other end of a vhost-user socket, until the guest
// closes it.
func (d *Disk) ServeVirtio(socket int) error {
	bePunctual()
	v := &virtio{disk: d, kick: -1} // poll ignores -1, until the guest sends the descriptor
	defer v.close()

	for {
		err := v.serveNext(socket)
		guestGone := errors.Is(err, io.EOF) || errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET)
		if guestGone {
			return nil
		}
		if err != nil && !errors.Is(err, unix.EINTR) {
			return fmt.Errorf("serve a virtio disk: %w", err)
		}
	}
}

// serveNext waits for a request on the socket or in the queue, and serves it.
func (v *virtio) serveNext(socket int) error {
	ready := []unix.PollFd{{Fd: int32(socket), Events: unix.POLLIN}, {Fd: int32(v.kick), Events: unix.POLLIN}}
	if _, err := unix.Poll(ready, -1 /* no timeout */); err != nil {
		return err
	}

	if ready[0].Revents != 0 {
		return v.control(socket)
	}
	return v.serve()
}

func (v *virtio) close() {
	for _, fd := range v.fds {
		unix.Close(fd)
	}
	if v.memory != nil {
		_ = unix.Munmap(v.memory) // fails only for memory that is not mapped
	}
}

// receive fills buffer from the socket, and keeps the descriptors that come with it.
func (v *virtio) receive(socket int, buffer []byte) error {
	oob := make([]byte, unix.CmsgSpace(8*4)) // room for eight descriptors
	for len(buffer) > 0 {
		received, oobBytes, _, _, err := unix.Recvmsg(socket, buffer, oob, unix.MSG_CMSG_CLOEXEC)
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case err != nil:
			return err
		case received == 0:
			return io.EOF
		}

		messages, err := unix.ParseSocketControlMessage(oob[:oobBytes])
		if err != nil {
			return err
		}
		for _, message := range messages {
			fds, err := unix.ParseUnixRights(&message)
			if err != nil {
				return err
			}
			v.fds = append(v.fds, fds...)
		}
		buffer = buffer[received:]
	}
	return nil
}

// lastFD returns the descriptor that was received last.
func (v *virtio) lastFD() int { return v.fds[len(v.fds)-1] }

// control handles one vhost-user request.
func (v *virtio) control(socket int) (err error) {
	header := make([]byte, vhostHeader)
	if err := v.receive(socket, header); err != nil {
		return err
	}
	body := make([]byte, le.Uint32(header[8:]))
	if err := v.receive(socket, body); err != nil {
		return err
	}

	request := le.Uint32(header)
	concernsQueue := request >= setVringNum && request <= setVringCall
	// The body of such a request begins with the queue's index.
	if concernsQueue && body[0] != requestQueue {
		return nil
	}

	var reply []byte
	switch request {
	case getFeatures:
		reply = le.AppendUint64(nil, features)
	case getProtocolFeatures:
		reply = le.AppendUint64(nil, protocolFeatures)
	case getConfig:
		config := make([]byte, 256) // struct virtio_scsi_config
		le.PutUint32(config, 1)     // queues of requests
		le.PutUint32(config[4:], maxSegments)
		le.PutUint32(config[12:], 128) // commands at a time

		// The reply repeats the request's offset, size and flags, which take 12 bytes.
		offset := le.Uint32(body)
		copy(body[12:], config[offset:])
		reply = body
	case setMemTable:
		if regions := le.Uint32(body); regions != 1 {
			return fmt.Errorf("the guest has %d memory regions instead of one", regions)
		}
		v.base = le.Uint64(body[8:])
		size := le.Uint64(body[16:])
		offset := le.Uint64(body[32:])
		v.memory, err = unix.Mmap(v.lastFD(), int64(offset), int(size), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	case setVringNum:
		v.size = uint16(le.Uint32(body[4:]))
	case setVringAddr:
		v.desc = v.at(body[8:])
		v.used = v.at(body[16:])
		v.avail = v.at(body[24:])
	case setVringKick:
		v.kick = v.lastFD()
	case setVringCall:
		v.call = v.lastFD()
	}

	if reply != nil {
		le.PutUint32(header[4:], vhostReply)
		le.PutUint32(header[8:], uint32(len(reply)))
		_, err = unix.Write(socket, append(header, reply...))
	}
	return err
}

// at returns the guest's memory from the address that b starts with.
func (v *virtio) at(b []byte) []byte {
	address := le.Uint64(b)
	if address < v.base {
		// The kernel's image is not shared, and its only buffer is the zero page.
		return make([]byte, unix.Getpagesize())
	}
	return v.memory[address-v.base:]
}

// ringHead returns the first word of a ring, which has flags in its low half and the index in its
// high half.
func ringHead(ring []byte) *atomic.Uint32 { return (*atomic.Uint32)(unsafe.Pointer(&ring[0])) }

// serve carries out the requests in the queue.
func (v *virtio) serve() error {
	// The guest's notification is consumed first, so that a request that arrives meanwhile is not
	// missed.
	var event [8]byte
	if _, err := unix.Read(v.kick, event[:]); err != nil && !errors.Is(err, unix.EAGAIN) {
		return err
	}

	for v.next != uint16(ringHead(v.avail).Load()>>16) {
		// A ring's entries follow its first word. An available entry is the index of a request's
		// first descriptor. A used entry is that index and the number of bytes stored.
		slot := int(v.next % v.size)
		head := le.Uint16(v.avail[4+2*slot:])
		usedEntry := v.used[4+8*slot:]
		le.PutUint32(usedEntry, uint32(head))
		stored := v.disk.command(v.chain(head))
		le.PutUint32(usedEntry[4:], stored)

		v.next++
		ringHead(v.used).Store(uint32(v.next) << 16)

		// This interrupts the guest. A full pipe already has an interrupt pending.
		le.PutUint64(event[:], 1)
		if _, err := unix.Write(v.call, event[:]); err != nil && !errors.Is(err, unix.EAGAIN) {
			return err
		}
	}
	return nil
}

// chain returns the buffers of a request. They are valid until the next call.
func (v *virtio) chain(index uint16) [][]byte {
	v.buffers = v.buffers[:0]
	table := v.desc
	for {
		// A descriptor has an address, a length, flags and the index of the next descriptor.
		desc := table[descBytes*int(index):]
		length := le.Uint32(desc[8:])
		flags := le.Uint16(desc[12:])
		buffer := v.at(desc)[:length]
		if flags&descIndirect != 0 {
			// The buffer is a table with the request's actual descriptors.
			table = buffer
			index = 0
			continue
		}

		v.buffers = append(v.buffers, buffer)
		if flags&descNext == 0 {
			return v.buffers
		}
		index = le.Uint16(desc[14:])
	}
}
