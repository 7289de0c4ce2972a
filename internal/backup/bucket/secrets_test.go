package bucket

import (
	"testing"

	"holdfast/test/secrettest"
)

func TestSecretsAreNotPrinted(t *testing.T) {
	secrettest.WantHidden(t, S3Config{Credentials: []byte("SECRET")}, "SECRET")
}
