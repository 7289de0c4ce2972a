package volume

import "path"

// CheckVacant checks that a Graft could create a path. The error wraps ErrNotFound if its directory
// is missing, and ErrConflict if the path exists or lies in a mirror.
func (v *Volume) CheckVacant(p string) error {
	return v.inspect(func(tx *Tx) error {
		dir, r := tx.resolvePath(path.Dir(p))
		if r != nil {
			return r
		}
		if _, r = tx.resolvePath(p); r == nil {
			return refuse(ErrConflict, "%s exists", p)
		} else if dir.Type != TypeDir {
			return refuse(ErrConflict, "%s is not a directory", path.Dir(p))
		}
		if r := tx.changeable(dir); r != nil && r.kind != ErrBusy {
			return r
		}
		return nil
	})
}
