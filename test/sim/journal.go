package sim

import "bytes"

// journal is a file that only grows, by records that are much smaller than a block. Most of its
// writes therefore extend a block in place. One record is written at a time, so its content is
// known.
type journal struct {
	file
	records int // acknowledged
	writing bool
}

const recordBytes = 700

// useJournal appends a record, or reads the last records. The process must use NFSv3.
func (p *process) useJournal(j *journal, then func()) {
	if j.writing || p.rng.chance(0.3) {
		p.readJournal(j, then)
		return
	}
	j.writing = true
	p.write3(&j.file, uint64(j.records*recordBytes), contentOf(uint64(j.records+1), recordBytes), func(st status) {
		if st != stOK {
			p.unexpected("WRITE "+j.name, st)
			return
		}
		j.records = j.records + 1
		j.writing = false
		then()
	})
}

func (p *process) readJournal(j *journal, then func()) {
	first := max(j.records-12, 0)
	var want []byte
	for i := first; i < j.records; i++ {
		want = append(want, contentOf(uint64(i+1), recordBytes)...)
	}
	p.read3(&j.file, uint64(first*recordBytes), len(want), func(got []byte, st status) {
		if st != stOK {
			p.unexpected("READ "+j.name, st)
		} else if !p.garbled(bytes.Equal(got, want), "from "+j.name) {
			then()
		}
	})
}
