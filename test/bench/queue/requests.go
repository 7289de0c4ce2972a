package queue

import (
	"errors"
	"slices"
	"strconv"
)

// Operations (RFC 8881 section 16.2.1).
const (
	opClose           = 4
	opCreate          = 6
	opGetAttr         = 9
	opGetFH           = 10
	opLookup          = 15
	opOpen            = 18
	opPutFH           = 22
	opPutRootFH       = 24
	opRead            = 25
	opWrite           = 38
	opExchangeID      = 42
	opCreateSession   = 43
	opDestroySession  = 44
	opSequence        = 53
	opDestroyClientID = 57
	opReclaimComplete = 58
)

// The share access of an OPEN.
const accessWrite, accessBoth = 2, 3

const (
	wordBytes       = 4
	stateIDBytes    = 16
	changeInfoBytes = 20
	maxHandleBytes  = 128
	maxBitmapWords  = 8
	resultHeadBytes = 8 // an opcode and a status
	// preambleBytes covers the results of SEQUENCE and PUTFH, and the head of the next one.
	preambleBytes = 36 + 3*resultHeadBytes
)

type openFile struct {
	handle  []byte
	stateID [stateIDBytes]byte
}

// appendGetAttr asks for the attributes that Linux keeps of each file (nfs4_fattr_bitmap).
func (s *session) appendGetAttr() { s.words(opGetAttr, 2 /* words */, 0x0010011a, 0x00b0a23a) }

// appendMode appends attributes that consist of a mode.
func (s *session) appendMode(mode uint32) {
	const attrMode = 33
	s.words(2 /* words */, 0, 1<<(attrMode-32), wordBytes, mode)
}

func (s *session) encodeRead(slot int, file *openFile, offset, count int) {
	s.beginAt(slot, file.handle, 1, false /* cacheReply */)
	s.words(opRead)
	s.request.Fixed(file.stateID[:])
	s.request.Uint64(uint64(offset))
	s.words(uint32(count))
}

// encodeWrite encodes a WRITE up to its data.
func (s *session) encodeWrite(slot int, file *openFile, offset, count int) {
	const fileSync = 2
	s.beginAt(slot, file.handle, 1, false /* cacheReply */)
	s.words(opWrite)
	s.request.Fixed(file.stateID[:])
	s.request.Uint64(uint64(offset))
	s.words(fileSync, uint32(count))
}

func (s *session) encodeLookup(slot int, dir []byte, name string) {
	s.beginAt(slot, dir, 3, false /* cacheReply */)
	s.words(opLookup)
	s.request.String(name)
	s.words(opGetFH)
	s.appendGetAttr()
}

func (s *session) encodeOpen(slot int, dir []byte, name string, access uint32, create bool) {
	const denyNone, unchecked, claimNull = 0, 0, 0

	s.beginAt(slot, dir, 3, true /* cacheReply */)
	s.words(opOpen, 0 /* seqid */, access, denyNone)
	s.request.Uint64(s.clientID)
	s.request.String("owner" + strconv.Itoa(slot))
	s.request.Bool(create)
	if create {
		s.words(unchecked)
		s.appendMode(0o644)
	}
	s.words(claimNull)
	s.request.String(name)

	s.words(opGetFH)
	s.appendGetAttr()
}

func (s *session) encodeClose(slot int, file *openFile) {
	s.beginAt(slot, file.handle, 2, true /* cacheReply */)
	s.appendGetAttr()
	s.words(opClose, 0 /* seqid */)
	s.request.Fixed(file.stateID[:])
}

// decodeOpen decodes the reply to the request of encodeOpen.
func (s *session) decodeOpen() (file openFile, err error) {
	const delegateNone, delegateNoneExt = 0, 3
	const whyContention, whyResource = 1, 2

	s.results.Fixed(preambleBytes)
	copy(file.stateID[:], s.results.Fixed(stateIDBytes))
	s.results.Fixed(changeInfoBytes)
	s.results.Uint32()                                                      // flags
	s.results.Fixed(wordBytes * s.results.Count(maxBitmapWords, wordBytes)) // the attributes set

	switch s.results.Uint32() {
	case delegateNone:
	case delegateNoneExt:
		if why := s.results.Uint32(); why == whyContention || why == whyResource {
			s.results.Bool() // whether the server will offer one later
		}
	default:
		return file, errors.New("the server granted a delegation without a back channel")
	}

	file.handle, err = s.decodeHandle()
	return file, err
}

// decodeHandle decodes the result of GETFH.
func (s *session) decodeHandle() ([]byte, error) {
	s.results.Fixed(resultHeadBytes)
	handle := slices.Clone(s.results.Opaque(maxHandleBytes))
	return handle, s.results.Err()
}

func (s *session) open(dir []byte, name string, create bool) (openFile, error) {
	s.encodeOpen(0, dir, name, accessBoth, create)
	if err := s.call(); err != nil {
		return openFile{}, err
	}
	return s.decodeOpen()
}

func (s *session) lookup(dir []byte, name string) (handle []byte, err error) {
	s.encodeLookup(0, dir, name)
	if err := s.call(); err != nil {
		return nil, err
	}
	s.results.Fixed(preambleBytes)
	return s.decodeHandle()
}

func (s *session) mkdir(parent []byte, name string) (handle []byte, err error) {
	const typeDirectory = 2
	s.beginAt(0, parent, 1, true /* cacheReply */)
	s.words(opCreate, typeDirectory)
	s.request.String(name)
	s.appendMode(0o777)
	if err := s.call(); err != nil {
		return nil, err
	}
	return s.lookup(parent, name)
}
