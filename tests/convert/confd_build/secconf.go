// Replaces the library with which confd decrypts values. No template of the tests needs it.
package secconf

import (
    "errors"
    "io"
)

func Decode([]byte, io.Reader) ([]byte, error) {
    return nil, errors.New("this build of confd cannot decrypt")
}
