// Command image makes a container image of a static program, without a container engine. The same
// program and flags produce the same bytes. `./dev image` runs it.
//
//	image [-push] [-version V] [-licenses FILE] -o DIR REPOSITORY:TAG ARCH=PROGRAM...
//
// It writes DIR/PROGRAM_ARCH.tar for `docker load` or `ctr images import`. With -push, it also
// uploads one image for all architectures, with the credentials of `docker login`.
package main

import (
	"archive/tar"
	"bytes"
	"encoding/pem"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// user is the customary ID for a container without root.
const user = 65532

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "image:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	flags := flag.NewFlagSet("image", flag.ExitOnError)
	dir := flags.String("o", ".", "`directory` for the archives")
	push := flags.Bool("push", false, "also upload the image")
	version := flags.String("version", "", "`version` for the image's label")
	licenses := flags.String("licenses", "", "`file` with the licenses of the program and its libraries")
	_ = flags.Parse(args) // Parse exits on an error.

	if flags.NArg() < 2 {
		return errors.New("specify REPOSITORY:TAG and ARCH=PROGRAM")
	}
	tag, err := name.NewTag(flags.Arg(0))
	if err != nil {
		return err
	}

	var index v1.ImageIndex = empty.Index
	for _, arg := range flags.Args()[1:] {
		arch, program, _ := strings.Cut(arg, "=")
		image, err := build(program, arch, *version, *licenses)
		if err != nil {
			return fmt.Errorf("build the image of %s: %w", program, err)
		}

		file := filepath.Join(*dir, filepath.Base(program)+"_"+arch+".tar")
		if err := tarball.WriteToFile(file, tag, image); err != nil {
			return fmt.Errorf("write the image: %w", err)
		}
		fmt.Printf("wrote %s as %s\n", tag, file)

		platform := &v1.Platform{OS: "linux", Architecture: arch}
		index = mutate.AppendManifests(index, mutate.IndexAddendum{
			Add:        image,
			Descriptor: v1.Descriptor{Platform: platform},
		})
	}

	if !*push {
		return nil
	}
	fmt.Println("pushing", tag)
	if err := remote.WriteIndex(tag, index, remote.WithAuthFromKeychain(authn.DefaultKeychain)); err != nil {
		return fmt.Errorf("push %s (check the registry's name, and `docker login`): %w", tag, err)
	}
	return nil
}

// build returns the image of a program for one architecture, with a single layer.
func build(program, arch, version, licenses string) (v1.Image, error) {
	files, err := archive(program, licenses)
	if err != nil {
		return nil, err
	}
	open := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(files)), nil }
	layer, err := tarball.LayerFromOpener(open, tarball.WithMediaType(types.OCILayer), tarball.WithCompressedCaching)
	if err != nil {
		return nil, err
	}

	base := mutate.MediaType(empty.Image, types.OCIManifestSchema1)
	base = mutate.ConfigMediaType(base, types.OCIConfigJSON)

	title := filepath.Base(program)
	image, err := mutate.ConfigFile(base, &v1.ConfigFile{
		OS:           "linux",
		Architecture: arch,
		Created:      v1.Time{Time: time.Unix(0, 0).UTC()}, // fixed, so that the image is reproducible
		RootFS:       v1.RootFS{Type: "layers"},
		Config: v1.Config{
			Entrypoint: []string{"/usr/bin/" + title},
			Env:        []string{"PATH=/usr/bin"},
			User:       fmt.Sprintf("%d:%[1]d", user),
			Labels: map[string]string{
				"org.opencontainers.image.title":    title,
				"org.opencontainers.image.version":  version,
				"org.opencontainers.image.licenses": "Apache-2.0",
			},
		},
	})
	if err != nil {
		return nil, err
	}
	return mutate.AppendLayers(image, layer)
}

// archive returns the files of an image as a tar archive. They include the public certificate
// authorities, which the program needs for S3, mail and webhooks.
func archive(program, licenses string) ([]byte, error) {
	code, err := os.ReadFile(program)
	if err != nil {
		return nil, err
	}

	var roots []byte
	for root := range bundle.Roots() {
		// A file cannot express a constraint, so the authorities that have one are left out.
		if root.Constraint == nil {
			roots = append(roots, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate})...)
		}
	}

	var out bytes.Buffer
	var errs []error
	writer := tar.NewWriter(&out)
	add := func(path string, mode int64, owner int, content []byte) {
		err := writer.WriteHeader(&tar.Header{
			Name: path,
			Mode: mode,
			Uid:  owner,
			Gid:  owner,
			Size: int64(len(content)),
		})
		errs = append(errs, err)
		_, _ = writer.Write(content) // Close reports the error.
	}

	const rootUser = 0
	for _, dir := range []string{"etc/", "etc/ssl/", "etc/ssl/certs/", "usr/", "usr/bin/", "var/", "var/lib/"} {
		add(dir, 0o755, rootUser, nil)
	}
	add("tmp/", 0o1777, rootUser, nil)
	add("var/lib/holdfast/", 0o750, user, nil)
	add("etc/ssl/certs/ca-certificates.crt", 0o644, rootUser, roots)
	add("usr/bin/"+filepath.Base(program), 0o755, rootUser, code)
	if licenses != "" {
		text, err := os.ReadFile(licenses)
		if err != nil {
			return nil, err
		}
		add("licenses.txt", 0o644, rootUser, text)
	}

	err = writer.Close()
	errs = append(errs, err)
	return out.Bytes(), errors.Join(errs...)
}
