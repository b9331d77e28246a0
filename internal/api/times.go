package api

import (
	"reflect"
	"time"
)

var timeType = reflect.TypeFor[time.Time]()

// CheckTimes rejects a decoded request that contains a time which cannot be encoded as JSON again, either unchanged or
// in UTC. The JSON decoder accepts times that the encoder rejects, such as a zone offset of 24 hours. Such a time would
// fail later, when a Raft command or a reply is encoded.
func CheckTimes(decoded any) *Error { return checkTimes(reflect.ValueOf(decoded)) }

func checkTimes(v reflect.Value) *Error {
	switch v.Kind() {
	case reflect.Pointer:
		return checkTimes(v.Elem())
	case reflect.Slice:
		if k := v.Type().Elem().Kind(); k != reflect.Struct && k != reflect.Pointer {
			return nil
		}
		for i := range v.Len() {
			if err := checkTimes(v.Index(i)); err != nil {
				return err
			}
		}
	case reflect.Struct:
		if v.Type() == timeType && v.CanInterface() {
			return checkTime(v.Interface().(time.Time))
		}
		for i := range v.NumField() {
			if err := checkTimes(v.Field(i)); err != nil {
				return err
			}
		}
	}
	return nil
}

func checkTime(t time.Time) *Error {
	for _, form := range [...]time.Time{t, t.UTC()} {
		if _, err := form.MarshalJSON(); err != nil {
			return ErrInvalidJSON.With("time " + t.Format(time.RFC3339) + " is out of range")
		}
	}
	return nil
}
