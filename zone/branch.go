package zone

import (
	"encoding/binary"
	"slices"
	"strings"
)

// Branch is one domain's answers in wire form, with its attachment: an
// immutable, pointer-free value in one allocation. Branches are comparable: the
// same plan always renders to the same bytes. The zero value holds nothing.
//
// Its octets are a block, whose layout has the version blockForm.
type Answers string

// Anchors are the names under which a tree finds the branch: the zone of a
// proven delegated domain, the server names, the targets.
func (b Answers) Anchors() []Name {
	var names []Name
	for _, a := range b.servedAnchors() {
		names = append(names, Name(a.name))
	}
	return names
}

// anchors are those under which the branch is found.
func (b Answers) servedAnchors() []anchor {
	if b == "" {
		return nil
	}
	return slices.DeleteFunc(listAnchors(block(b)), func(a anchor) bool { return a.kind == anchorUnproven })
}

// Attachment is the Plan's Attachment, aliasing the branch's memory.
func (b Answers) Attachment() string {
	if b == "" {
		return ""
	}
	return string(b[readUint32(block(b), offsetAttachment):])
}

// With is the branch of a plan that differs in its serial and attachment alone.
func (b Answers) WithSerialAndAttachment(serial uint32, attachment []byte) Answers {
	end := int(readUint32(block(b), offsetAttachment))
	var encoded [4]byte
	binary.LittleEndian.PutUint32(encoded[:], serial)
	var out strings.Builder // whose octets become the branch without a copy
	out.Grow(end + len(attachment))
	out.WriteString(string(b[:offsetSerial]))
	out.Write(encoded[:])
	out.WriteString(string(b[offsetSerial+len(encoded) : end]))
	out.Write(attachment)
	return Answers(out.String())
}

// Text is the joined text of the first TXT record that the branch itself (not
// its pool) holds at owner, and whether there is one. It finds records of a zone
// that is not proven, too.
func (b Answers) LookupTXT(owner Name) (string, bool) {
	if b == "" || owner == "" {
		return "", false
	}
	var p hashedName
	p.setName(string(owner))
	off := firstAnchorOffset(block(b))
	for i := range readUint16(block(b), offsetNumAnchors) {
		a, next := readAnchor(block(b), off)
		off = next
		if !owner.In(Name(a.name)) {
			continue
		}
		n, ok := findNode(block(b), i, p.hash[p.numLabels], p.name[:p.length-len(a.name)])
		if !ok {
			continue
		}
		if r := n.findRRset(TypeTXT); r.count > 0 {
			length := int(r.wire[10])<<8 | int(r.wire[11])
			return joinTXTStrings(r.wire[recordHeaderSize : recordHeaderSize+length]), true
		}
	}
	return "", false
}
