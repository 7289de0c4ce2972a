package bucket

import (
	"fmt"
	"log/slog"

	"holdfast/internal/base/secret"
)

// Format prints c without its secrets.
func (c S3Config) Format(out fmt.State, verb rune) { secret.Print(out, verb, secret.Sprint(c)) }

// LogValue logs c without its secrets.
func (c S3Config) LogValue() slog.Value { return slog.StringValue(secret.Sprint(c)) }
