package size

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
)

// shape describes the files of a volume. They are numbered, and a file's path, size and content
// follow from its number.
type shape struct {
	Files int `json:"files"`
	// The first Ordinary files have ordinary sizes. The others are tiny.
	Ordinary int `json:"ordinary"`
}

const (
	filesPerDir   = 100
	dirsPerParent = 500

	// mixFiles is the number of files after which the mix of sizes repeats.
	mixFiles = 1000
	// ordinaryBytes is the mean size of ordinary files, and tinyBytes the space for a tiny one.
	ordinaryBytes = 200e3
	tinyBytes     = 420
	// One file in ordinaryDivisor is ordinary in the volume with data, but at most maxOrdinary.
	ordinaryDivisor = 10
	maxOrdinary     = 20_000

	// Each volume also has a sparse file, with blocks at equal distances.
	sparseName   = "sparse.img"
	sparseBytes  = 4 << 40
	sparseBlocks = 4096
	blockBytes   = 4096
)

// mixText describes the result of fileBytes.
const mixText = `Of the files, 99 % have up to 256 bytes and 1 % have 4 to 12 KiB, with 100 in a directory.
Ordinary files have 200 kB on average: 50 % up to 4 KiB, 45 % up to 64 KiB, 4.9 % up to 1 MiB, and 0.1 % 156 MB.
No data can be compressed. Each volume also has a sparse file of 4 TiB with 4,096 extents.`

func (s shape) String() string {
	name := fmt.Sprintf("%g million files", float64(s.Files)/1e6)
	if s.Ordinary > 0 {
		name += fmt.Sprintf(", %d of them ordinary", s.Ordinary)
	}
	return name
}

func (s shape) dirs() int { return s.Files / filesPerDir }

// diskBytes returns the size of a node's disk.
func (s shape) diskBytes() int64 {
	const spare = 3e9 // for the log, the reserve and compactions
	return int64(s.Files)*tinyBytes + int64(s.Ordinary)*ordinaryBytes + spare
}

// fileBytes returns the size of a file.
func (s shape) fileBytes(file int) int {
	between := func(least, most int) int { return least + 1 + int(scramble(file)%uint64(most-least)) }

	// The factor has no divisor in common with mixFiles, so it only shuffles the ranks.
	rank := file * 377 % mixFiles
	tiny := file >= s.Ordinary
	switch {
	case tiny && rank < 990:
		return between(0, 256)
	case tiny:
		return between(4<<10, 12<<10)
	case rank < 500:
		return between(0, 4<<10)
	case rank < 950:
		return between(4<<10, 64<<10)
	case rank < 999:
		return between(64<<10, 1<<20)
	default:
		return 156e6
	}
}

func scramble(number int) uint64 { return rand.NewPCG(uint64(number), 0).Uint64() }

// The path of a file is parentName/dirName/fileName.
func parentName(dir int) string { return fmt.Sprint("project-", dir/dirsPerParent) }
func dirName(dir int) string    { return fmt.Sprint("dir-", dir) }
func fileName(file int) string {
	return fmt.Sprintf("%08x-%d.dat", uint32(scramble(file)), file%filesPerDir)
}

func sparseOffset(block int) uint64 { return uint64(block) * (sparseBytes / sparseBlocks) }

// content returns the data for one write to a file. A shorter result is a prefix of a longer one.
func content(file int, offset uint64, bytes int) []byte {
	random := rand.NewPCG(scramble(file), offset)
	data := make([]byte, 0, bytes+8)
	for len(data) < bytes {
		data = binary.LittleEndian.AppendUint64(data, random.Uint64())
	}
	return data[:bytes]
}
