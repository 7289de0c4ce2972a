package store

import "maps"

// Copy returns a new store with the durable contents of m, like a snapshot of a virtual machine.
func (m *Mem) Copy() *Mem {
	m.mu.RLock()
	defer m.mu.RUnlock()

	copied := NewMem()
	copied.root = m.crashRoots[0]
	copied.crashRoots = []tree{copied.root}
	for id, object := range m.syncedObjects {
		copied.objects[id] = object.deepCopy()
		copied.syncedObjects[id] = object.deepCopy()
	}
	return copied
}

// deepCopy returns a copy that shares no pages with o.
func (o *memObject) deepCopy() *memObject {
	copied := &memObject{size: o.size, pages: maps.Clone(o.pages)}
	for i, shared := range copied.pages {
		if shared != nil {
			page := *shared
			copied.pages[i] = &page
		}
	}
	return copied
}
