package rangelock

// tree is an AVL tree of locks, ordered by start and then by owner. Each node tracks two locks in
// its subtree: the lock that ends last, and the lock that ends last among those with a different
// owner. A search can therefore find the first lock in a range that belongs to another owner in
// logarithmic time, however the locks are distributed among owners.
type tree[O comparable] struct {
	root    *node[O]
	compare func(a, b O) int
}

type node[O comparable] struct {
	Lock[O]
	left, right *node[O]
	// farthest is the lock with the highest End in this subtree. farthestOther is the lock with the
	// highest End among those whose owner differs from farthest.Owner, or nil if there is none.
	farthest, farthestOther *node[O]
	height                  int8
}

// order compares a key with a node's key.
func (t *tree[O]) order(start uint64, owner O, n *node[O]) int {
	switch {
	case start < n.Start:
		return -1
	case start > n.Start:
		return 1
	}
	return t.compare(owner, n.Owner)
}

// earlier returns the one of two nodes that sorts first. If either is nil, it returns the other.
func (t *tree[O]) earlier(a, b *node[O]) *node[O] {
	if a == nil {
		return b
	}
	if b != nil && t.order(b.Start, b.Owner, a) < 0 {
		return b
	}
	return a
}

func (t *tree[O]) insert(lock Lock[O]) { t.root = t.put(t.root, lock) }

// put adds a lock to a subtree, and returns the subtree's new root.
func (t *tree[O]) put(root *node[O], lock Lock[O]) *node[O] {
	if root == nil {
		root = &node[O]{Lock: lock}
		root.update()
		return root
	}

	if t.order(lock.Start, lock.Owner, root) < 0 {
		root.left = t.put(root.left, lock)
	} else {
		root.right = t.put(root.right, lock)
	}
	return root.balance()
}

// remove deletes the owner's lock that starts at start, which must exist.
func (t *tree[O]) remove(start uint64, owner O) { t.root = t.cut(t.root, start, owner) }

// cut removes a lock from a subtree, and returns the subtree's new root.
func (t *tree[O]) cut(root *node[O], start uint64, owner O) *node[O] {
	order := t.order(start, owner, root)
	switch {
	case order < 0:
		root.left = t.cut(root.left, start, owner)
	case order > 0:
		root.right = t.cut(root.right, start, owner)
	case root.left == nil:
		return root.right
	case root.right == nil:
		return root.left
	default:
		// The node has two children, so its successor takes its place.
		next := root.right
		for next.left != nil {
			next = next.left
		}
		root.Lock = next.Lock
		root.right = t.cut(root.right, next.Start, next.Owner)
	}
	return root.balance()
}

// firstOfOthers returns the first lock that is not owned by owner and ends at or after the given
// offset, or nil if there is none.
func (t *tree[O]) firstOfOthers(owner O, offset uint64) *node[O] {
	n := t.root
	for n != nil {
		switch {
		case n.left != nil && n.left.reaches(owner, offset):
			n = n.left
		case n.Owner != owner && n.End >= offset:
			return n
		default:
			n = n.right
		}
	}
	return nil
}

// each calls yield, in order, for the locks not owned by owner that overlap target, until yield
// returns false. It returns false in that case only.
func (n *node[O]) each(owner O, target Range, yield func(Lock[O]) bool) bool {
	if n == nil || !n.reaches(owner, target.Start) {
		return true
	}
	if !n.left.each(owner, target, yield) {
		return false
	}

	// The locks in the right subtree start no earlier than this one.
	if n.Start > target.End {
		return true
	}
	conflicts := n.Owner != owner && n.End >= target.Start
	if conflicts {
		if more := yield(n.Lock); !more {
			return false
		}
	}
	return n.right.each(owner, target, yield)
}

// reaches reports whether n's subtree has a lock that is not owned by owner and ends at or after
// the given offset.
func (n *node[O]) reaches(owner O, offset uint64) bool {
	farthest := n.farthest
	if farthest.Owner == owner {
		farthest = n.farthestOther
	}
	return farthest != nil && farthest.End >= offset
}

// level returns the height of a subtree, which may be nil.
func (n *node[O]) level() int8 {
	if n == nil {
		return 0
	}
	return n.height
}

// update recomputes n's height, farthest and farthestOther from its children.
func (n *node[O]) update() {
	n.height = 1 + max(n.left.level(), n.right.level())

	n.farthest = n
	n.farthestOther = nil
	for _, child := range [...]*node[O]{n.left, n.right} {
		if child != nil {
			n.consider(child.farthest)
			n.consider(child.farthestOther)
		}
	}
}

// consider updates n.farthest and n.farthestOther with a lock from n's subtree.
func (n *node[O]) consider(candidate *node[O]) {
	if candidate == nil {
		return
	}

	switch {
	case candidate.Owner == n.farthest.Owner:
		if candidate.End > n.farthest.End {
			n.farthest = candidate
		}
	case candidate.End > n.farthest.End:
		n.farthestOther = n.farthest
		n.farthest = candidate
	case n.farthestOther == nil || candidate.End > n.farthestOther.End:
		n.farthestOther = candidate
	}
}

// balance brings the heights of both subtrees to within one of each other, and returns the new
// root.
func (n *node[O]) balance() *node[O] {
	// If the taller child leans inward, one rotation would only move the imbalance to the other
	// side, so that child is rotated first.
	lean := n.left.level() - n.right.level()
	switch {
	case lean > 1:
		if n.left.left.level() < n.left.right.level() {
			n.left = n.left.rotateLeft()
		}
		return n.rotateRight()
	case lean < -1:
		if n.right.right.level() < n.right.left.level() {
			n.right = n.right.rotateRight()
		}
		return n.rotateLeft()
	}

	n.update()
	return n
}

func (n *node[O]) rotateLeft() *node[O] {
	top := n.right
	n.right = top.left
	top.left = n

	n.update()
	top.update()
	return top
}

func (n *node[O]) rotateRight() *node[O] {
	top := n.left
	n.left = top.right
	top.right = n
	n.update()
	top.update()
	return top
}
