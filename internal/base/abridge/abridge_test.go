package abridge

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestPathFitsInJSON(t *testing.T) {
	for _, filler := range []string{"a", "\x01", "\xff", "<", `"`, "é", "\u2028", "𝄞"} {
		for _, count := range []int{0, 600, 700, PathBytes - 11, PathBytes, 1 << 16} {
			path := "/data/" + strings.Repeat(filler, count) + "/file"
			short := Path(path)

			if size := encodedSize(t, short); size > PathBytes {
				t.Errorf("%d times %q takes %d bytes, want at most %d", count, filler, size, PathBytes)
			}
			if !strings.HasPrefix(short, "/data/") || !strings.HasSuffix(short, "/file") {
				t.Errorf("%d times %q: got %q, want /data/ and /file at its ends", count, filler, short)
			}
			if encodedSize(t, path) <= PathBytes && short != path {
				t.Errorf("%d times %q fits, but was shortened", count, filler)
			}
		}
	}
}

func encodedSize(t *testing.T, text string) int {
	encoded, err := json.Marshal(text)
	if err != nil {
		t.Fatal(err)
	}
	return len(encoded) - len(`""`)
}
