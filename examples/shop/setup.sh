#!/bin/sh
# Creates the shop's table with the given policy: lww, siblings or merge:cart.
set -eu
export MERIDIAN_ADDRESS="${CHAOS_GRPC%%,*}"
if [ "$1" = merge:cart ]; then
  meridian merge register cart "$(dirname "$0")/cart.js"
fi
meridian table create shop.carts --policy "$1"
