package bucket

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"holdfast/internal/base/platform"
)

// S3Config locates a prefix in an S3 bucket.
type S3Config struct {
	URL      string // s3://BUCKET/PREFIX
	Endpoint string // the server's URL; the default is Amazon's
	Region   string // the default is to ask the server
	// Credentials holds the lines aws_access_key_id and aws_secret_access_key, as in
	// ~/.aws/credentials.
	// If it is nil, the machine's IAM role is used.
	Credentials []byte
}

const (
	dialTimeout = 30 * time.Second
	// requestTimeout ends a transfer that has stalled. It lets a 16 MiB object pass at 30 KiB/s.
	requestTimeout = 10 * time.Minute
	// attempts is low so that an outage is reported soon. Callers resume their work later.
	attempts = 4
)

// transport is shared, so that buckets need not be closed.
var transport = sync.OnceValues(func() (*http.Transport, error) {
	t, err := minio.DefaultTransport(true)
	if err == nil {
		t.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
			return platform.From(ctx).Dial(ctx, network, address, net.Dialer{Timeout: dialTimeout})
		}
	}
	return t, err
})

type s3 struct {
	client              minio.Core
	url, bucket, prefix string
}

// S3 returns a Bucket in S3. It sends no request.
func S3(c S3Config) (Bucket, error) {
	endpoint, err := url.Parse(cmp.Or(c.Endpoint, "https://s3.amazonaws.com"))
	if err != nil {
		return nil, fmt.Errorf("the S3 endpoint: %w", err)
	}
	creds := credentials.NewIAM("")
	if c.Credentials != nil {
		if creds, err = parseCredentials(string(c.Credentials)); err != nil {
			return nil, err
		}
	}
	t, err := transport()
	if err != nil {
		return nil, err
	}
	client, err := minio.NewCore(endpoint.Host, &minio.Options{Creds: creds, Secure: endpoint.Scheme != "http", Region: c.Region, Transport: t, MaxRetries: attempts})
	if err != nil {
		return nil, fmt.Errorf("the S3 endpoint: %w", err)
	}
	b := &s3{client: *client, url: c.URL}
	b.bucket, b.prefix, _ = strings.Cut(strings.TrimSuffix(strings.TrimPrefix(c.URL, "s3://"), "/")+"/", "/")
	return b, nil
}

// parseCredentials never quotes its input in an error, unlike the library's parser.
func parseCredentials(text string) (*credentials.Credentials, error) {
	values := map[string]string{}
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(line, "=")
		key = strings.ToLower(strings.TrimSpace(key))
		if values[key] == "" {
			values[key] = strings.TrimSpace(value)
		}
	}
	id := values["aws_access_key_id"]
	secret := values["aws_secret_access_key"]
	if id == "" || secret == "" {
		return nil, errors.New("the credentials file needs the lines aws_access_key_id=ID and aws_secret_access_key=SECRET")
	}
	return credentials.NewStaticV4(id, secret, values["aws_session_token"]), nil
}

func (b *s3) String() string { return b.url }

func (b *s3) explain(verb, name string, err error) error {
	if err == nil {
		return nil
	}
	if code := minio.ToErrorResponse(err).Code; code == minio.NoSuchKey || code == minio.NoSuchVersion {
		err = fs.ErrNotExist
	}
	return fmt.Errorf("%s s3://%s/%s%s at %s: %w", verb, b.bucket, b.prefix, name, b.client.EndpointURL().Host, err)
}

func (b *s3) Put(ctx context.Context, name string, data []byte) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err := b.client.Client.PutObject(ctx, b.bucket, b.prefix+name, bytes.NewReader(data), int64(len(data)), minio.PutObjectOptions{DisableMultipart: true, SendContentMd5: true})
	return b.explain("write", name, err)
}

func (b *s3) Get(ctx context.Context, name string, off, n int64) ([]byte, error) {
	return b.get(ctx, name, "", off, n)
}

func (b *s3) get(ctx context.Context, name, version string, off, n int64) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	o := minio.GetObjectOptions{VersionID: version}
	if n > 0 {
		if err := o.SetRange(off, off+n-1); err != nil {
			return nil, err
		}
	}
	body, _, _, err := b.client.GetObject(ctx, b.bucket, b.prefix+name, o)
	if minio.ToErrorResponse(err).StatusCode == http.StatusRequestedRangeNotSatisfiable {
		return nil, nil
	} else if err != nil {
		return nil, b.explain("read", name, err)
	}
	defer body.Close()
	data, err := io.ReadAll(body)
	return data, b.explain("read", name, err)
}

func (b *s3) List(ctx context.Context, dir string) (names []string, _ error) {
	if dir != "" {
		dir += "/"
	}
	for o := range b.client.ListObjectsIter(ctx, b.bucket, minio.ListObjectsOptions{Prefix: b.prefix + dir}) {
		if o.Err != nil {
			return nil, b.explain("list", dir, o.Err)
		}
		if name := strings.TrimSuffix(strings.TrimPrefix(o.Key, b.prefix+dir), "/"); name != "" {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names, context.Cause(ctx) // the iterator may end silently
}

func (b *s3) Delete(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return b.explain("delete", name, b.client.RemoveObject(ctx, b.bucket, b.prefix+name, minio.RemoveObjectOptions{}))
}
