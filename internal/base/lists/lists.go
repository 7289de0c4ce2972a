// Package lists has what the standard package slices lacks.
package lists

// Find returns a pointer to the first element that matches, or nil. It copies no element.
func Find[T any](all []T, match func(*T) bool) *T {
	for i := range all {
		if match(&all[i]) {
			return &all[i]
		}
	}
	return nil
}
