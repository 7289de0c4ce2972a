package identity

import (
	"fmt"
	"log/slog"

	"holdfast/internal/base/secret"
)

// Format prints only the ID of t. Code that needs the whole token calls String.
func (t Token) Format(out fmt.State, verb rune) { secret.Print(out, verb, t.ID) }

// LogValue logs only the ID of t.
func (t Token) LogValue() slog.Value { return slog.StringValue(t.ID) }
