package activity

import (
	"bytes"
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"holdfast/client/api"
)

// The kinds of section. Encoded content is a list of sections, each with a kind, a length and
// varints. A reader skips unknown kinds and extra numbers, and takes missing numbers for zero.
const (
	machineSection = iota + 1
	diskSection
	fastPartSection
	volumeSection
)

func appendNumbers(data []byte, numbers ...uint64) []byte {
	for _, number := range numbers {
		data = binary.AppendUvarint(data, number)
	}
	return data
}

// appendBytes appends value with its length.
func appendBytes(data, value []byte) []byte {
	return append(appendNumbers(data, uint64(len(value))), value...)
}

// decoder holds the bytes that are left. It returns zeros after their end, or if they are invalid.
type decoder []byte

func (d *decoder) number() uint64 {
	number, size := binary.Uvarint(*d)
	if size <= 0 {
		*d = nil
		return 0
	}
	*d = (*d)[size:]
	return number
}

// bytes is the inverse of appendBytes.
func (d *decoder) bytes() decoder {
	size := d.number()
	size = min(size, uint64(len(*d)))
	value := (*d)[:size]
	*d = (*d)[size:]
	return value
}

func (c *content) encode() []byte {
	var data []byte
	add := func(kind uint64, section []byte) {
		data = appendBytes(appendNumbers(data, kind), bytes.TrimRight(section, "\x00"))
	}

	add(machineSection, appendNumbers(nil, c.machine[:]...))
	for _, disk := range c.disks {
		kind := uint64(diskSection)
		if disk.Fast {
			kind = fastPartSection
		}
		add(kind, appendNumbers(appendBytes(nil, []byte(disk.Name)), disk.UsedBytes, disk.TotalBytes))
	}
	for _, id := range slices.Sorted(maps.Keys(c.volumes)) {
		totals := c.volumes[id]
		add(volumeSection, totals.appendTo(appendNumbers(nil, uint64(id))))
	}
	return slices.Clone(data) // without spare capacity, because it is kept for long
}

func allVolumes(uint32) bool { return true }
func noVolumes(uint32) bool  { return false }

// decode is the inverse of content.encode, for the wanted volumes.
func decode(data decoder, wanted func(volume uint32) bool) *content {
	c := &content{volumes: map[uint32]volumeTotals{}}
	for len(data) > 0 {
		kind := data.number()
		section := data.bytes()

		switch kind {
		case machineSection:
			for i := range c.machine {
				c.machine[i] = section.number()
			}
		case diskSection, fastPartSection:
			disk := api.DiskPoint{Name: string(section.bytes()), Fast: kind == fastPartSection}
			disk.UsedBytes = section.number()
			disk.TotalBytes = section.number()
			c.disks = append(c.disks, disk)
		case volumeSection:
			if id := uint32(section.number()); wanted(id) {
				c.volumes[id] = decodeVolume(section)
			}
		}
	}
	return c
}

func (v *volumeTotals) appendTo(data []byte) []byte {
	data = appendNumbers(data, uint64(v.led.Milliseconds()), v.space.Used, v.space.Snapshots)
	data = appendNumbers(data, v.Ops, v.Read, v.Written, v.Limited)
	data = appendNumbers(data, uint64(v.Took.Microseconds()), uint64(v.Longest.Microseconds()))

	// The empty bins at both ends are left out.
	first := max(slices.IndexFunc(v.latencies[:], func(count uint64) bool { return count > 0 }), 0)
	bins := bytes.TrimRight(appendNumbers(nil, v.latencies[first:]...), "\x00")
	return appendBytes(appendNumbers(data, uint64(first)), bins)
}

func decodeVolume(data decoder) (v volumeTotals) {
	v.led = time.Duration(data.number()) * time.Millisecond
	v.space.Used = data.number()
	v.space.Snapshots = data.number()
	v.Ops = data.number()
	v.Read = data.number()
	v.Written = data.number()
	v.Limited = data.number()
	v.Took = time.Duration(data.number()) * time.Microsecond
	v.Longest = time.Duration(data.number()) * time.Microsecond

	first := data.number()
	bins := data.bytes()
	for bin := first; bin < binCount; bin++ {
		v.latencies[bin] = bins.number()
	}
	return v
}
