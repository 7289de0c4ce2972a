data: holdfast
