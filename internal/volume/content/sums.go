package content

// Sums holds the checksums of consecutive whole blocks in memory, so that they can be computed
// before the volume's lock is taken. The zero value holds none.
type Sums struct {
	data []byte
	sums []uint32
}

// Compute replaces the checksums by those of data, which must not change while s is in use.
func (s *Sums) Compute(data []byte) {
	s.data = data
	s.sums = s.sums[:0]
	for rest := data; len(rest) >= BlockBytes; rest = rest[BlockBytes:] {
		s.sums = append(s.sums, sumAt(0, rest[:BlockBytes]))
	}
}

// of returns the checksum of a whole block, which need not be one of those that s holds.
func (s *Sums) of(block []byte) uint32 {
	if off, ok := OffsetIn(s.data, block); ok && off%BlockBytes == 0 {
		return s.sums[off/BlockBytes]
	}
	return sumAt(0, block)
}
