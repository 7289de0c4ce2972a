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

// FileSums returns the per-file checksums as of a checked index, by inode, or nil if they are not
// known.
func (s *Server) FileSums(index uint64) map[uint64]uint32 { return s.digests.sums(index) }

// nameDifferences finds the files whose data differs among the readable replicas.
func (s *Server) nameDifferences(ctx context.Context, index uint64, res *api.CheckResult) {
	limited, cancel := context.WithTimeout(ctx, differencesTimeout)
	defer cancel()
	copies := map[string]map[uint64]uint32{}
	for _, r := range res.Replicas {
		if r.Digest == "" {
			continue
		}
		sums := s.digests.sums(index)
		if m := s.host.State().NodeNamed(r.Node); m != nil && m.Number != s.node.Number {
			sums = nil
			if c, err := s.host.Peer(m.Number); err == nil {
				// A node running an earlier release does not have them.
				sums, _ = c.FileSums(limited, s.name, index)
			}
		}
		if sums == nil {
			return
		}
		copies[r.Node] = sums
	}
	differ := differingFiles(copies)
	res.Differ = len(differ)
	differ = differ[:min(len(differ), api.MaxDifferences)]
	paths, err := s.volume.Paths(limited, differ)
	if err != nil {
		s.log.Warn("failed to find the names of the files that differ", "err", err)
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
