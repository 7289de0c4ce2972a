package sim

import "bytes"

// journal is a file that only grows, by records that are much smaller than a block. Most of its
// writes therefore extend a block in place. One record is written at a time, so its content is
// known.
type journal struct {
	simFile
	records int // acknowledged
	writing bool
}

const recordBytes = 700

// useJournal appends a record, or reads the last records. The process must use NFSv3.
func (p *clientProcess) useJournal(j *journal, then func()) {
	if j.writing || p.rng.chance(0.3) {
		p.readJournal(j, then)
		return
	}

	j.writing = true
	value := uint64(j.records + 1) // 0 stands for data that was never written
	p.write3(&j.simFile, uint64(j.records*recordBytes), contentOf(value, recordBytes), func(status nfsStatus) {
		if status != stOK {
			p.unexpected("WRITE "+j.name, status)
			return
		}

		j.records++
		j.writing = false
		then()
	})
}

// readJournal checks the last records that were acknowledged.
func (p *clientProcess) readJournal(j *journal, then func()) {
	const mostRecords = 12
	first := max(j.records-mostRecords, 0)
	var want []byte
	for i := first; i < j.records; i++ {
		want = append(want, contentOf(uint64(i+1), recordBytes)...) // the records' values count from 1
	}

	p.read3(&j.simFile, uint64(first*recordBytes), len(want), func(got []byte, status nfsStatus) {
		if status != stOK {
			p.unexpected("READ "+j.name, status)
		} else if !p.garbled(bytes.Equal(got, want), "from "+j.name) {
			then()
		}
	})
}
