package volumeserver

import (
	"context"
	"fmt"
	"slices"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/volume"
)

// Where copies differ nobody can say which is right, as file data has no checksums of its own. So a
// check says what differs, and a person decides.

// differencesPatience bounds how long a check that found differences looks for what they are.
const differencesPatience = time.Minute

// keep remembers the checksums of single files as of index.
func (d *digests) keep(index uint64, files []volume.FileSum) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if index == d.last.DigestIndex {
		d.files = files
	}
}

// sums returns the checksums of single files as of index, by their inodes; nil if they are not
// known.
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

// FileSums returns the checksums of files as of an index that was checked, by their inodes; nil if
// they are not known.
func (s *Server) FileSums(index uint64) map[uint64]uint32 { return s.digests.sums(index) }

// nameDifferences finds the files whose data differs among copies that could be read.
func (s *Server) nameDifferences(ctx context.Context, index uint64, res *api.CheckResult) {
	limited, cancel := context.WithTimeout(ctx, differencesPatience)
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
				// One of an earlier release does not know them.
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
		s.log.Warn("the names of files that differ cannot be found", "err", err)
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

// differingFiles returns the files that do not have the same checksum in all copies, sorted.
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
