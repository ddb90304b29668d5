package keys

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// What goes through the key generator's pipe, for each pair: the length of the rest in two
// bytes, the algorithm in one, the length of the payload in two, the payload, the compact private key.
const (
	frameHeaderSize = 2
	pairHeaderSize  = 3
	maxFrameSize    = 4096
)

// writePair sends a pair in one write.
func writePair(w io.Writer, p *Pair) error {
	compact := p.CompactPrivateKey()
	defer clear(compact)
	length := pairHeaderSize + len(p.payload) + len(compact)
	if length > maxFrameSize-frameHeaderSize {
		return fmt.Errorf("pair of %d bytes, at most %d", length, maxFrameSize-frameHeaderSize)
	}
	frame := make([]byte, 0, frameHeaderSize+length)
	defer func() { clear(frame[:cap(frame)]) }()
	frame = binary.BigEndian.AppendUint16(frame, uint16(length))
	frame = append(frame, byte(p.Algorithm()))
	frame = binary.BigEndian.AppendUint16(frame, uint16(len(p.payload)))
	frame = append(frame, p.payload...)
	frame = append(frame, compact...)
	_, err := w.Write(frame)
	return err
}

// readPair reads what writePair sent and checks that the halves match; the sender has
// checked that the pair signs. io.EOF is the end between two pairs.
func readPair(r io.Reader) (*Pair, error) {
	var header [frameHeaderSize]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return nil, err // io.EOF must stay recognisable
	}
	length := int(binary.BigEndian.Uint16(header[:]))
	if length <= pairHeaderSize || length > maxFrameSize-frameHeaderSize {
		return nil, fmt.Errorf("pair of %d bytes, want %d to %d", length, pairHeaderSize+1, maxFrameSize-frameHeaderSize)
	}
	frame := make([]byte, length)
	defer clear(frame)
	if _, err := io.ReadFull(r, frame); err != nil {
		if errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF
		}
		return nil, err
	}
	algorithm, size := Algorithm(frame[0]), int(binary.BigEndian.Uint16(frame[1:]))
	rest := frame[pairHeaderSize:]
	if size > len(rest) {
		return nil, fmt.Errorf("payload of %d bytes in a pair of %d", size, length)
	}
	p, err := PairFromCompact(string(rest[:size]), rest[size:])
	if err != nil {
		return nil, err
	}
	if p.Algorithm() != algorithm {
		return nil, fmt.Errorf("pair is of %s, but said to be of %s", p.Algorithm(), algorithm)
	}
	return p, nil
}
