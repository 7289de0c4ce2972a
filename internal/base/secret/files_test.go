package secret

import "testing"

func TestHideFiles(t *testing.T) {
	for text, want := range map[string]string{
		`parts of "/a \"b\\" and "inode 7/c" and "inode 8"`: `parts of [hidden] and [hidden] and "inode 8"`,
		`client "x" lost "/a/cut sho`:                       `client "x" lost [hidden]`,
		`a stray "/ before "/a".`:                           `a stray [hidden].`,
		`file 1f already has an entry "a", perhaps`:         `file 1f already has an entry [hidden], perhaps`,
		"/data/a\nb restored from backup 1":                 "[hidden] restored from backup 1",
		`export /data has no disk "fast"`:                   `export /data has no disk "fast"`,
	} {
		if got := HideFiles(text); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
