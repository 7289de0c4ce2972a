//go:build long

package bucket

import (
	"errors"
	"io/fs"
	"strings"
	"testing"

	"holdfast/test/s3test"
)

func TestS3(t *testing.T) { s3test.Each(t, testS3) }

func testS3(t *testing.T, server *s3test.Server) {
	open := func(url, credentials string) Bucket {
		b, err := S3(S3Config{URL: url, Endpoint: server.Endpoint, Credentials: []byte(credentials)})
		if err != nil {
			t.Fatal(err)
		}
		return b
	}

	testBucket(t, open("s3://"+s3test.Bucket+"/some/prefix", s3test.Credentials))

	wrongSecret := strings.Replace(s3test.Credentials, "secret_access_key=", "secret_access_key=x", 1)
	for what, b := range map[string]Bucket{
		"a missing bucket": open("s3://missing", s3test.Credentials),
		"a wrong secret":   open("s3://"+s3test.Bucket, wrongSecret),
	} {
		if _, err := b.List(t.Context(), ""); err == nil || errors.Is(err, fs.ErrNotExist) {
			t.Errorf("List with %s: got %v, want an error other than ErrNotExist", what, err)
		}
	}
}
