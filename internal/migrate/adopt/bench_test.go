package adopt

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume"
)

// BenchmarkBegin times the part of an adoption of 100,000 files for which a switch holds its
// clients back.
func BenchmarkBegin(b *testing.B) {
	for b.Loop() {
		b.StopTimer()
		dir := b.TempDir()
		options := &Options{
			Data:   dir + "/data",
			Dir:    dir + "/files",
			At:     "/files",
			Volume: "files",
			Epoch:  volume.Epoch{Now: 1, Version: clusterversion.Newest},
		}
		must(b, os.Mkdir(options.Data, 0o700))

		for i := range 100_000 {
			name := fmt.Sprint(options.Dir, "/", i/1000, "/", i)
			if i%1000 == 0 {
				must(b, os.MkdirAll(filepath.Dir(name), 0o755))
			}
			must(b, os.WriteFile(name, []byte(name), 0o644))
		}
		site, err := Enter(options.Data)
		must(b, err, site.work.syncAll())

		b.StartTimer()
		_, err = site.Begin(b.Context(), options)
		site.Close()
		must(b, err)
	}
}
