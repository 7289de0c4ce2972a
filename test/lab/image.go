package lab

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
)

// guestImage returns the initramfs of the guests: the agent as /init, and the modules it loads.
var guestImage = sync.OnceValues(func() ([]byte, error) {
	dir, err := os.MkdirTemp("", "guest")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }() // a leftover does not affect the result

	agent, err := build(context.Background(), dir, "holdfast/test/lab/guest", "guest-init")
	if err != nil {
		return nil, err
	}
	program, err := os.ReadFile(agent)
	if err != nil {
		return nil, err
	}

	names, data, err := readModules()
	if err != nil {
		return nil, fmt.Errorf("modules of the guest kernel: %w", err)
	}

	var image bytes.Buffer
	initramfs := &archive{w: &image}
	for _, d := range []string{"dev", "proc", "sys", "tmp", "mnt", "modules"} {
		initramfs.dir(d)
	}
	initramfs.charDev("dev/console", 5, 1)
	initramfs.charDev("dev/null", 1, 3)

	for i, name := range names {
		initramfs.file("modules/"+name, modeFile, data[i])
	}
	initramfs.file("modules/order", modeFile, []byte(strings.Join(names, "\n")+"\n"))
	initramfs.file("init", modeProgram, program)

	err = initramfs.close()
	return image.Bytes(), err
})
