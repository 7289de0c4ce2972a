package forming

import (
	"fmt"
	"log/slog"

	"holdfast/internal/base/secret"
)

// Format prints i without its secrets.
func (i invitation) Format(out fmt.State, verb rune) { secret.Print(out, verb, secret.Sprint(i)) }

// LogValue logs i without its secrets.
func (i invitation) LogValue() slog.Value { return slog.StringValue(secret.Sprint(i)) }
