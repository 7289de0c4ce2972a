package volumeserver

import (
	"context"
	"fmt"
	"slices"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/volume"
)

// When replicas differ, there is no way to determine which is right, because file data has no
// checksums of its own. A check therefore reports the differences, and an administrator decides.

// differencesTimeout limits how long a check spends identifying the differences it found.
const differencesTimeout = time.Minute

// keep stores the per-file checksums as of index.
func (d *digests) keep(index uint64, files []volume.FileSum) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if index == d.last.DigestIndex {
		d.files = files
	}
}

// sums returns the per-file checksums as of index, by inode, or nil if they are not known.
func (d *digests) sums(index uint64) map[uint64]uint32 {
	d.mu.Lock()
	defer d.mu.Unlock()
	if index != d.last.DigestIndex || d.files == nil {
		return nil
	}
	sums := make(map[uint64]uint32, len(d.files))
	for _, f := range d.files {
		sums[uint64(f.Ino)] = f.CRC
	}
	return sums
}

// nameDifferences finds the files whose data differs among the readable replicas.
func (ch *checker) nameDifferences(ctx context.Context, index uint64, res *api.CheckResult) {
	limited, cancel := context.WithTimeout(ctx, differencesTimeout)
	defer cancel()
	copies := map[string]map[uint64]uint32{}
	for _, r := range res.Replicas {
		if r.Digest == "" {
			continue
		}
		sums := ch.digests.sums(index)
		if m := ch.host.State().NodeNamed(r.Node); m != nil && m.Number != ch.node.Number {
			sums = nil
			if c, err := ch.host.Peer(m.Number); err == nil {
				sums, _ = c.FileSums(limited, ch.name, index) // without them, no files are named
			}
		}
		if sums == nil {
			return
		}
		copies[r.Node] = sums
	}
	differ := differingFiles(copies)
	res.DifferingFiles = len(differ)
	differ = differ[:min(len(differ), api.MaxDifferences)]
	paths, err := ch.volume.Paths(limited, differ)
	if err != nil {
		ch.log.Warn("failed to find the names of the files that differ", "err", err)
	}
	for _, ino := range differ {
		f := api.FileDifference{Path: paths[ino], Inode: uint64(ino), Checksums: map[string]string{}}
		for node, sums := range copies {
			if crc, ok := sums[uint64(ino)]; ok {
				f.Checksums[node] = fmt.Sprintf("%08x", crc)
			}
		}
		res.Files = append(res.Files, f)
	}
}

// differingFiles returns the sorted list of files whose checksums differ between replicas.
func differingFiles(copies map[string]map[uint64]uint32) []volume.Ino {
	differ := map[volume.Ino]bool{}
	for _, one := range copies {
		for _, other := range copies {
			for ino, crc := range one {
				if c, ok := other[ino]; !ok || c != crc {
					differ[volume.Ino(ino)] = true
				}
			}
		}
	}
	all := make([]volume.Ino, 0, len(differ))
	for ino := range differ {
		all = append(all, ino)
	}
	slices.Sort(all)
	return all
}
