package slow

import "encoding/binary"

// Operation codes of SPC-2 and SBC-2.
const (
	scsiTestUnitReady    = 0x00
	scsiInquiry          = 0x12
	scsiModeSense6       = 0x1a
	scsiReadCapacity10   = 0x25
	scsiRead10           = 0x28
	scsiWrite10          = 0x2a
	scsiSynchronizeCache = 0x35
)

// Offsets in the structures virtio_scsi_cmd_req and virtio_scsi_cmd_resp.
const (
	requestCDB     = 19 // the command descriptor block
	responseStatus = 10
	responseSense  = 12
)

const (
	// scsiCheckCondition is the status of a command that has failed.
	scsiCheckCondition = 2
	// scsiSupportsFUA is a flag in the header of the mode pages.
	scsiSupportsFUA = 0x10
)

// command carries out a virtio SCSI request, which consists of a header, the data to write, a
// response, and room for the data to read. It returns how many bytes it has stored in them.
//
// A write with FUA costs no more than any other, which is the best case for a file system.
func (d *Disk) command(buffers [][]byte) (stored uint32) {
	cdb := buffers[0][requestCDB:]
	response := buffers[1]
	data := buffers[2:]
	offset := uint64(binary.BigEndian.Uint32(cdb[2:])) * sectorBytes
	answer := func(b []byte) {
		clear(data[0])
		copy(data[0], b)
	}

	ok := true
	switch cdb[0] {
	case scsiTestUnitReady: // the disk is always ready
	case scsiInquiry: // a disk of SCSI-2, which Linux asks for no further pages
		answer([]byte("\x00\x00\x02\x02\x1f\x00\x00\x02HoldfastSlow disk       0001"))
	case scsiReadCapacity10:
		lastSector := uint32(d.size/sectorBytes - 1)
		capacity := binary.BigEndian.AppendUint32(nil, lastSector)
		answer(binary.BigEndian.AppendUint32(capacity, sectorBytes))
	case scsiModeSense6: // a header of 4 bytes, and the caching page (8) with the write cache enabled (4)
		page := []byte{23, 0, 0, 0, 8, 18, 4, 23: 0}
		if d.Speed().FUA {
			page[2] = scsiSupportsFUA
		}
		answer(page)
	case scsiRead10:
		ok = d.do(read, offset, data...)
	case scsiWrite10:
		// Here the data precedes the response, and none is returned.
		response = buffers[len(buffers)-1]
		data = nil
		ok = d.do(write, offset, buffers[1:len(buffers)-1]...)
	case scsiSynchronizeCache:
		d.do(flush, 0 /* offset */)
	default:
		ok = false
	}

	clear(response)
	if !ok {
		// This is sense data in the fixed format: ILLEGAL REQUEST (5), invalid operation code
		// (0x20).
		illegalRequest := []byte{0x70, 0, 5, 7: 10, 12: 0x20, 17: 0}
		senseBytes := copy(response[responseSense:], illegalRequest)
		le.PutUint32(response, uint32(senseBytes))
		response[responseStatus] = scsiCheckCondition
		data = nil
	}

	for _, b := range data {
		stored += uint32(len(b))
	}
	return stored + uint32(len(response))
}
