package simdisk

// Copy returns a new disk with the durable contents of s, like a snapshot of a virtual machine. It
// omits changes that a crash could undo, except those that a failed Sync has skipped. seed
// determines its random choices.
func (s *Disk) Copy(seed uint64) *Disk {
	s.mu.Lock()
	defer s.mu.Unlock()

	copied := New(seed)
	copied.torn = s.torn
	copied.capacity = s.capacity
	copied.root = copyDurable(s.root, map[*node]*node{}, &copied.usedBytes)
	return copied
}

// copyDurable recursively copies a file or directory. copies maps the nodes already copied to their
// copies. The space that the new files take is added to used.
func copyDurable(original *node, copies map[*node]*node, used *int64) *node {
	if copied := copies[original]; copied != nil {
		copied.links++
		return copied
	}
	copied := &node{isDir: original.isDir, name: original.name, links: 1}
	copies[original] = copied

	if !original.isDir {
		copied.content = original.durableContent()
		*used += copied.allocated()
		return copied
	}

	copied.entries = map[string]*node{}
	copied.durableEntries = map[string]*node{}
	for name, child := range original.durableEntries {
		childCopy := copyDurable(child, copies, used)
		copied.entries[name] = childCopy
		copied.durableEntries[name] = childCopy
	}
	return copied
}

// durableContent returns a copy of c without the changes since the last Sync.
func (c *content) durableContent() content {
	copied := newContent()
	copied.size = c.size
	if len(c.earlierSizes) > 0 {
		copied.size = c.earlierSizes[0]
	}

	for number, page := range c.pages {
		if page == nil {
			copied.pages[number] = nil
			continue
		}
		pageCopy := *page
		copied.pages[number] = &pageCopy
	}

	// The first version of a sector is the durable one. It is nil if the sector held zeros.
	for sector, versions := range c.dirty {
		if data := copied.sector(sector); data != nil {
			clear(data)
			copy(data, versions[0])
		}
	}
	return copied
}
