package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"holdfast/client"
	"holdfast/client/api"
)

// This example creates a volume, and then prepares a node for a reboot.
func Example() {
	ctx := client.WithProgress(context.Background(), func(text string) { fmt.Println(text) })
	node := client.Local("/var/lib/holdfast")
	defer node.Close()

	spec := client.NewVolume("main")
	export := client.NewExport("/data")
	export.Clients = []client.ExportClient{{Match: "10.0.0.0/24", Options: []string{"rw"}}}
	spec.Exports = []client.Export{export}
	spec.Address.Kind = client.AddressIP
	if err := spec.Address.IP.UnmarshalText([]byte("10.0.0.50/24")); err != nil {
		log.Fatal(err) //nolint:gocritic // Exiting closes the connection too.
	}
	if _, err := node.CreateVolume(ctx, api.VolumeRequest{Spec: spec}); err != nil {
		log.Fatal(err)
	}
	volume, err := node.Volume(ctx, "main", api.VolumeOptions{Wait: true})
	if err != nil {
		log.Fatal(err)
	}

	_, err = node.Standby(ctx, volume.Status.Leader, api.StandbyRequest{})
	if refusal, ok := errors.AsType[*api.Error](err); ok {
		fmt.Println("the node is still needed:", refusal.Message)
	} else if err != nil {
		log.Fatal(err)
	}
}
