package store

// Read is one of several reads of objects.
type Read struct {
	Object uint64
	Off    int64
	Buf    []byte
	// Err receives what Store.ReadObject would return.
	Err error
}

// Extent is a part of an object that is contiguous on the disk. All fields are in bytes.
type Extent struct{ Off, Length, Address uint64 }

// BatchReader is implemented by stores on real disks, where the order of reads matters. Callers use
// the functions of the same names, which accept any Store.
type BatchReader interface {
	// MapObject returns the extents that overlap a range of an object, by offset. It leaves out
	// what the host cannot locate. The result is a hint, and may be out of date.
	MapObject(id uint64, off, length int64) []Extent
	// ReadObjects passes all reads to the disk in the given order, and then waits for them. Each
	// is like ReadObject, or like ReadObjectUncached if uncached is set.
	ReadObjects(reads []Read, uncached bool)
}

// MapObject is BatchReader.MapObject, or returns nil if s does not have it.
func MapObject(s Store, id uint64, off, length int64) []Extent {
	if batcher, ok := s.(BatchReader); ok {
		return batcher.MapObject(id, off, length)
	}
	return nil
}

// ReadObjects is BatchReader.ReadObjects, or makes one read at a time if s does not have it.
func ReadObjects(s Store, reads []Read, uncached bool) {
	if batcher, ok := s.(BatchReader); ok {
		batcher.ReadObjects(reads, uncached)
		return
	}

	readObject := s.ReadObject
	if uncached {
		readObject = s.ReadObjectUncached
	}
	for i, read := range reads {
		reads[i].Err = readObject(read.Object, read.Off, read.Buf)
	}
}

// MapObject implements BatchReader.
func (w *WriteAhead) MapObject(id uint64, off, length int64) []Extent {
	return MapObject(w.Store, id, off, length)
}

// ReadObjects implements BatchReader.
func (w *WriteAhead) ReadObjects(reads []Read, uncached bool) {
	for _, read := range reads {
		if err := w.await(read.Object, read.Off, read.Off+int64(len(read.Buf))); err != nil {
			for i := range reads {
				reads[i].Err = err
			}
			return
		}
	}
	ReadObjects(w.Store, reads, uncached)
}
