package limits

import "testing"

func TestConnsFor(t *testing.T) {
	for _, tt := range []struct {
		memory, descriptors uint64
		want                int
	}{
		{0, 1 << 20, 1024},
		{256 << 20, 1 << 20, 1365},
		{1 << 30, 1 << 20, 5461},
		{4 << 30, 1 << 20, 21845},
		{1 << 40, 1 << 20, 65536},
		{1 << 40, 512, 512},
	} {
		if got := connsFor(tt.memory, tt.descriptors); got != tt.want {
			t.Errorf("%d MiB, %d descriptors: %d connections, want %d", tt.memory>>20, tt.descriptors, got, tt.want)
		}
	}
}
