//go:build integration

package docs

import "testing"

func TestTutorial(t *testing.T) { follow(t, "docs/guide/tutorial.md") }
