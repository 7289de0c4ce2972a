package size

import (
	"fmt"
	"io"
	"time"

	"holdfast/test/lab/slow"
)

// targetFiles is the number of ordinary files in the volume of the estimate.
const targetFiles = 100e6

// ssd is a modest SSD that gets one request at a time.
var ssd = slow.Speed{Seek: 100 * time.Microsecond, Flush: 500 * time.Microsecond, BytesPerSecond: 1e9}

// timeOn returns the quantity that is the time for which a step would keep a disk busy.
func timeOn(disk slow.Speed) func(cost) float64 {
	return func(c cost) float64 {
		transfer := (c.bytesRead() + c.bytesWritten()) / float64(disk.BytesPerSecond)
		return c.seeks()*disk.Seek.Seconds() + c.flushes()*disk.Flush.Seconds() + transfer
	}
}

// forFiles extends a figure to targetFiles tiny files, along its slope between the two largest
// volumes.
func (r *Report) forFiles(of figure) float64 {
	largest := r.largest()
	second := r.sizes[len(r.sizes)-2]
	slope := (of(largest) - of(second)) / float64(largest.Shape.Files-second.Shape.Files)
	return of(largest) + max(slope, 0)*(targetFiles-float64(largest.Shape.Files))
}

// forData returns what a figure gains if targetFiles files have ordinary sizes instead.
func (r *Report) forData(of figure) float64 {
	slope := (of(r.withData) - of(r.sizes[0])) / float64(r.withData.Shape.Ordinary)
	return max(slope, 0) * targetFiles
}

func (r *Report) printEstimate(out io.Writer) {
	fmt.Fprintf(out, "\nAn estimate for %g million ordinary files with %s, from the slope between %s and %s,\n",
		targetFiles/1e6, formatBytes(targetFiles*ordinaryBytes), r.sizes[len(r.sizes)-2].Shape, r.largest().Shape)
	fmt.Fprintf(out, "and from %s of data. A job takes between the longer and the sum of its CPU's and disk's times.\n",
		formatBytes(float64(r.withData.Shape.Ordinary)*ordinaryBytes))
	fmt.Fprintf(out, "The disks' times follow from the counts. SSD: %s. Hard disk: %s.\n",
		describe(ssd), describe(slow.HardDisk))

	printHead(out, "estimate", "for the files", "for their data", "in all")
	row := func(name string, of figure, format func(float64) string) {
		files := r.forFiles(of)
		data := r.forData(of)
		printRow(out, name, format(files), format(data), format(files+data))
	}
	row("metadata", (*result).metadataBytes, formatBytes)
	row("host inodes", (*result).hostInodes, formatNumber)
	for _, job := range []step{stepSend, stepReceive, stepCheck, stepBackup} {
		row(string(job)+": CPU", median(job, cost.cpu), formatSeconds)
		row(string(job)+": SSD", median(job, timeOn(ssd)), formatSeconds)
		row(string(job)+": one hard disk", median(job, timeOn(slow.HardDisk)), formatSeconds)
	}
}

func describe(disk slow.Speed) string {
	return fmt.Sprintf("%v a seek, %v a flush, %s/s", disk.Seek, disk.Flush, formatBytes(float64(disk.BytesPerSecond)))
}
