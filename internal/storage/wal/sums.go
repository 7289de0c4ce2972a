package wal

// Sum is the checksum (CRC-32C) of an entry's data.
type Sum struct {
	Data []byte // the same slice as the entry's Data
	CRC  uint32
}

// Sums holds precomputed checksums for a few large entries, so that Append does not have to compute
// them again.
type Sums []Sum

// Compute adds the checksum of data.
func (s *Sums) Compute(data []byte) { *s = append(*s, Sum{Data: data, CRC: checksum(data)}) }

// Of returns the checksum of data, if known.
func (s Sums) Of(data []byte) (crc uint32, ok bool) {
	for _, sum := range s {
		sameSlice := len(sum.Data) == len(data) && len(data) > 0 && &sum.Data[0] == &data[0]
		if sameSlice {
			return sum.CRC, true
		}
	}
	return 0, false
}

// Sum returns the checksum of data, and computes it if it is not known.
func (s Sums) Sum(data []byte) uint32 {
	if crc, ok := s.Of(data); ok {
		return crc
	}
	return checksum(data)
}
