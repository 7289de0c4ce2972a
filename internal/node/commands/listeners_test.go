package commands

import (
	"testing"

	"holdfast/internal/cluster/config"
)

// TestHealthPort checks for conflicts between node ports and the health check port.
func TestHealthPort(t *testing.T) {
	for _, tt := range []struct {
		health string
		port   uint16
		free   bool
	}{
		{"", 7421, true},
		{":7421", 0, true},
		{":7421", 7422, true},
		{":7421", 7421, false},
		{"0.0.0.0:7421", 7421, false},
		{"127.0.0.1:7421", 7421, true},
		{"a.example.com:7421", 7421, false},
	} {
		s := New(Config{Name: "a", Health: tt.health})
		if err := s.checkHealthPort(&config.VolumeSpec{Name: "v", NodePort: tt.port}); (err == nil) != tt.free {
			t.Errorf("health at %q, node port %d: got %v, want free = %t", tt.health, tt.port, err, tt.free)
		}
	}
}
