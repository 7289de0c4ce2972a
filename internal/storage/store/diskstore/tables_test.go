package diskstore

import (
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// openWithTables returns metadata that has a table for each of the keys.
func openWithTables(t testing.TB, tables, openFiles int) (meta *metadata, keys [][]byte) {
	fs := vfs.NewMem()
	meta, err := openMetadata(fs, "meta", Options{OpenFiles: openFiles}.withDefaults())
	check(t, err)
	t.Cleanup(func() { check(t, meta.close()) })

	var paths []string
	for i := range tables {
		name := fmt.Sprintf("%05d", i)
		file, err := fs.Create(name, vfs.WriteCategoryUnspecified)
		check(t, err)
		options := sstable.WriterOptions{TableFormat: meta.db.TableFormat()}
		table := sstable.NewWriter(objstorageprovider.NewFileWritable(file), options)
		check(t, table.Set([]byte(name), nil))
		check(t, table.Close())

		paths = append(paths, name)
		keys = append(keys, []byte(name))
	}
	check(t, meta.db.Ingest(t.Context(), paths))
	return meta, keys
}

func TestTablesStayOpen(t *testing.T) {
	const tables = minOpenTables + 100
	meta, keys := openWithTables(t, tables, 8192)
	for i := range 2 * tables {
		_, err := meta.db.lookUp(keys[i%tables])
		check(t, err)
	}
	if opened := meta.db.Metrics().FileCache.Misses; opened > tables {
		t.Errorf("tables were opened %d times, want at most %d", opened, tables)
	}
}

// BenchmarkManyTables has about as many tables as 100 GB of metadata.
func BenchmarkManyTables(b *testing.B) {
	const tables = 4000
	for _, openFiles := range []int{minOpenTables, 8192} {
		meta, keys := openWithTables(b, tables, openFiles)
		b.Run(fmt.Sprint("lookup/open=", openFiles), func(b *testing.B) {
			for i := 0; b.Loop(); i++ {
				_, err := meta.db.lookUp(keys[i%tables])
				check(b, err)
			}
		})
		b.Run(fmt.Sprint("metrics/open=", openFiles), func(b *testing.B) {
			for b.Loop() {
				meta.db.Metrics()
			}
		})
	}
}
